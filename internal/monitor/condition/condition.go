// Package condition describes the lasting problems that a node's status reports, and logs when they begin and end.
package condition

import (
	"cmp"
	"log/slog"
	"strings"
	"time"
)

// A Condition is a state of a node or its cluster that an operator should know of.
type Condition struct {
	// Name is the kind of condition. It is stable, so that alerts can match it.
	Name string
	// Member is the member that the condition is about, if any.
	Member string
	// Begin and End are the messages logged when the condition begins and ends. Begin also identifies the
	// condition, so it must not contain changing numbers. Leave Begin empty to skip logging, for a permanent
	// condition that was already logged at startup.
	Begin, End string
	// Summary is the condition's headline in the status, if that should say more than Begin.
	Summary string
	// LogMessage, if set, is logged instead of Begin. Unlike Begin, it may change while the condition lasts.
	LogMessage string
	// LogAttrs are added to the line that logs Begin.
	LogAttrs []any
	// Resource names the resource of a condition that is about a limit.
	Resource string
	// Advice describes the problem and tells the operator what to do. It must not be nil, and must not reveal
	// stored keys.
	Advice error
	// Level is Error for lost service, Warn for lost redundancy or a wrong set-up, and Info for planned work.
	Level slog.Level
	// Grace is how long the condition may last in normal operation. A condition younger than Grace is logged at
	// level Info at most.
	Grace   time.Duration
	Urgency Urgency
	Source  Source
}

// An Urgency says how far a condition is escalated. The list of problems contains conditions of every urgency.
type Urgency uint8

// These are the urgencies, in descending order.
const (
	// Alerting conditions are part of Status.Advice, and raise the alert KvstoreNeedsHelp at this node.
	Alerting Urgency = iota
	// Advised conditions are part of Status.Advice. Another alert, or another member's alert, covers them.
	Advised
	// Listed conditions stay out of Status.Advice, because the operator may have nothing to do.
	Listed
	// Routine conditions are like Listed ones, but the status shows them at level Info during their grace period.
	Routine
	// Tolerable conditions may be permanent in a healthy cluster.
	Tolerable
)

// A Source says who has detected a condition.
type Source uint8

// These are the sources of conditions.
const (
	// Observed conditions can be detected by every member.
	Observed Source = iota
	// Own conditions are about this node, and other members must ask for them.
	Own
	// Relayed conditions are another member's own conditions.
	Relayed
)

// These are the usual values of Condition.Grace.
const (
	// BriefGrace is a grace period long enough for a reconnect or a retry.
	BriefGrace = 5 * time.Second
	// RestartGrace is a grace period long enough for one node to restart.
	RestartGrace = 90 * time.Second
)

// NewWarning returns a condition of level Warn.
func NewWarning(name, beginMessage, endMessage string, advice error) Condition {
	return Condition{Name: name, Begin: beginMessage, End: endMessage, Advice: advice, Level: slog.LevelWarn}
}

// NewUnlogged returns a condition of level Warn that a Log skips.
func NewUnlogged(name, summary string, advice error) Condition {
	return Condition{Name: name, Summary: summary, Advice: advice, Level: slog.LevelWarn}
}

// WithUrgency returns a copy of c with the given urgency.
func (c Condition) WithUrgency(urgency Urgency) Condition {
	c.Urgency = urgency
	return c
}

// WithLevel returns a copy of c with the given log level.
func (c Condition) WithLevel(level slog.Level) Condition {
	c.Level = level
	return c
}

// WithGracePeriod returns a copy of c that is logged at its full severity only after it has lasted for gracePeriod.
func (c Condition) WithGracePeriod(gracePeriod time.Duration) Condition {
	c.Grace = gracePeriod
	return c
}

// ForMember returns a copy of c that is about the given member. It prefixes the Begin and End messages with the member's
// ID.
func (c Condition) ForMember(memberID string) Condition {
	c.Member = memberID
	c.Begin = memberID + " " + c.Begin
	c.End = memberID + " " + c.End
	return c
}

// IsSameAs reports whether c and other are the same condition, perhaps observed at different times.
func (c Condition) IsSameAs(other Condition) bool { return c.Begin == other.Begin }

// Headline returns the condition's summary, worded so that it can be read at any member. selfID names this node.
func (c Condition) Headline(selfID string) string {
	text := cmp.Or(c.Summary, c.Begin)
	switch {
	case c.Source != Own || c.Member != "":
		return text
	case strings.Contains(text, thisNode):
		return NameNode(text, selfID)
	}
	return selfID + ": " + text
}

const thisNode = "this node"

// NameNode replaces "this node" in a message with the node's ID.
func NameNode(message, nodeID string) string { return strings.ReplaceAll(message, thisNode, nodeID) }

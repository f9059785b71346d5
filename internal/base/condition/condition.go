// Package condition describes the lasting problems that a node's status reports, and logs when they begin and end.
package condition

import (
	"log/slog"
	"time"
)

// A Condition is a state of a node or its cluster that an operator should know of.
type Condition struct {
	// Name is the kind of condition. It is stable, so that alerts can match it.
	Name string
	// Member is the member that the condition is about, if any.
	Member string
	// Begin and End are the log messages. Begin also identifies the condition, so it must not contain figures that
	// change. It is empty for a permanent condition that is logged during startup, which a Log ignores.
	Begin, End string
	// Advice gives the details, and says what to do. It must not be nil, and must contain no keys.
	Advice error
	// Level is Error for lost service, Warn for lost redundancy or a wrong set-up, and Info for planned work.
	Level slog.Level
	// Grace is how long the condition may last in normal operation. Until then it is logged at level Info.
	Grace time.Duration
}

// These are the usual values of Condition.Grace.
const (
	// BriefGrace allows for a reconnect or a retry.
	BriefGrace = 5 * time.Second
	// RestartGrace allows for the restart of one node.
	RestartGrace = 90 * time.Second
)

// Warning returns a condition of level Warn.
func Warning(name, beginMessage, endMessage string, advice error) Condition {
	return Condition{Name: name, Begin: beginMessage, End: endMessage, Advice: advice, Level: slog.LevelWarn}
}

// At returns c with another level.
func (c Condition) At(level slog.Level) Condition {
	c.Level = level
	return c
}

// After returns c with a grace period.
func (c Condition) After(gracePeriod time.Duration) Condition {
	c.Grace = gracePeriod
	return c
}

// Of returns c as a condition of the given member, whose name then starts both messages.
func (c Condition) Of(memberID string) Condition {
	c.Member = memberID
	c.Begin = memberID + " " + c.Begin
	c.End = memberID + " " + c.End
	return c
}

// Is reports whether c and other are the same condition, perhaps observed at different times.
func (c Condition) Is(other Condition) bool { return c.Begin == other.Begin }

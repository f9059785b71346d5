//go:build system || invariants

package defaults

import (
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
)

// An op records one call. A row's run function picks the arguments, makes the call and records the result.
type op struct {
	*caller
	id    int
	row   *row
	class class
	rule  rule
	host  *host // the target; nil for the Go client, which picks a node itself
	ctx   context.Context

	arguments
	start, end time.Duration
	slack      time.Duration // the maximum skew between the clocks that set and check an expiry
	outcome    outcome
	answer     string          // the result, or the error if the call was not answered
	version    kvstore.Version // the version returned, if any
	saw        sight
	pending    bool // still in progress at the end of a truncated history

	mark      marks
	follows   marks // the overlapping ops that must be ordered before this op
	coveredBy marks // the ops whose versions cover this op's version
	precedes  marks // the ops after which this op can no longer take effect

	// The remaining fields are set only by excuses, the allowed exceptions to linearizability.
	half   half
	spares []string // the values that a plain write may leave standing
	// mayPreview lists the causal writes that a read may return although they are ordered after it.
	mayPreview []*op
	// excuses accept a read in a state that does not match its result. Such a read leaves the key's state
	// unchanged.
	excuses []func(state) bool
}

// An outcome is what the caller knows about an op's effect.
type outcome int

const (
	unknown    outcome = iota // the op takes effect at most once
	answered                  // the op did what its answer says, which may be a refusal
	notApplied                // the op failed and never takes effect
)

// arguments holds an op's random arguments. Unused fields are zero.
type arguments struct {
	text                  string
	delta                 int64
	added, removed, asked letters
	request               letters
	ttl                   time.Duration
	keepsTTL              bool       // the expiry stays, if there is one
	commands              [][]string // Redis commands

	basis     marks // the op that returned the version used by a condition or causal write
	basisID   int
	ifChanged rule // replaces the op's rule if the key no longer has that version
}

// newText picks a value that no other op on the key writes. The value is a number, so that INCR works on it.
func (o *op) newText() string {
	o.text = fmt.Sprint(1000 * o.unique())
	return o.text
}

func (o *op) newValue() []byte { return []byte(o.newText()) }

func (o *op) newDelta() int64 {
	o.delta = o.unique()
	return o.delta
}

// element picks one of only three set elements, so that ops often collide.
func (o *op) element() letters { return oneOf[letters](o.dice, "a", "a", "b", "c") }

func (o *op) toAdd() string {
	o.added = o.element()
	return string(o.added)
}

func (o *op) toRemove() string {
	o.removed = o.element()
	return string(o.removed)
}

func (o *op) toAsk() string {
	o.asked = o.element()
	return string(o.asked)
}

// requestID picks one of only two request IDs, so that requests are repeated.
func (o *op) requestID() kvstore.RequestID {
	o.request = oneOf[letters](o.dice, "x", "y")
	return kvstore.RequestID(o.request)
}

// longTTL returns a TTL that outlasts the simulation and differs widely from the key's other TTLs.
func (o *op) longTTL() time.Duration { return time.Duration(o.unique()) * time.Hour }

// shortTTL returns a TTL that expires while the key's callers are still running.
func (o *op) shortTTL() time.Duration {
	return (time.Millisecond + o.dice.upTo(8*o.pace)).Truncate(time.Millisecond)
}

func (o *op) newTTL() time.Duration {
	o.ttl = oneOf(o.dice, o.longTTL(), o.shortTTL())
	return o.ttl
}

func (o *op) withTTL() kvstore.PutOption { return kvstore.TTL(o.newTTL()) }

func (o *op) expiresAt() kvstore.PutOption { return kvstore.ExpiresAt(time.Now().Add(o.newTTL())) }

func (o *op) keepTTL() kvstore.PutOption {
	o.keepsTTL = true
	return kvstore.KeepTTL
}

func (o *op) ttlIfNone() kvstore.ChangeOption {
	o.keepsTTL = true
	return kvstore.TTLIfNone(o.newTTL())
}

// lastVersion returns the version that the caller saw last, and records that o depends on it.
func (o *op) lastVersion() kvstore.Version {
	told := o.withVersions()
	if told == nil {
		o.basis = origin
		return kvstore.Version{}
	}
	return o.basedOn(told[len(told)-1])
}

func (o *op) basedOn(earlier *op) kvstore.Version {
	o.basis, o.basisID = o.markOf(earlier), earlier.id
	return earlier.version
}

func (o *op) ifUnchanged() kvstore.WriteOption {
	o.ifChanged = refuse
	return kvstore.IfUnchanged(o.lastVersion())
}

func (o *op) replaces() kvstore.WriteOption { return kvstore.Replaces(o.lastVersion()) }

// expiry returns the window in which a value written with the op's TTL expires.
func (o *op) expiry() window {
	if o.ttl == 0 {
		return window{}
	}
	return o.windowAfter(o.ttl)
}

// windowAfter returns the op's time span, shifted by d and widened by the clock skew.
func (o *op) windowAfter(d time.Duration) window {
	return window{o.start + d - o.slack, o.end + d + o.slack}
}

// finish ends the op with a result.
func (o *op) finish(result outcome, answer string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.end, o.outcome, o.answer = o.Now(), result, answer
	if result == unknown && o.class.writes() {
		o.unknowns++
	}
}

// hasPlace reports whether o takes part in the linearization, because it was answered or is a write of unknown
// outcome.
func (o *op) hasPlace() bool {
	return o.outcome == answered || o.outcome == unknown && o.class.writes()
}

func (o *op) isStrong() bool { return o.class == strongRead || o.class == strongWrite }

func (o *op) String() string {
	place := "client"
	if o.host != nil {
		place = o.host.name
	}
	call := strings.TrimSpace(o.row.name + " " + o.arguments.String())
	if len(o.commands) == 1 && strings.HasPrefix(o.row.name, o.commands[0][0]+" ") {
		call = strings.Join(o.commands[0], " ")
	}
	return fmt.Sprintf("#%-2d %s %-6s %s -> %s", o.id, span(o.start, o.end), place, call, o.result())
}

func (o *op) result() string {
	switch {
	case o.pending:
		return "under way"
	case o.outcome == unknown:
		return "unknown: " + o.answer
	case o.outcome == notApplied:
		return "not applied: " + o.answer
	}
	result := o.answer
	if o.saw.content != nil {
		result += fmt.Sprint(", saw ", *o.saw.content)
	}
	if o.saw.expiry != nil && o.saw.expiry.isSet() {
		result += fmt.Sprintf(" until %.3f", o.saw.expiry.from.Seconds())
	}
	if o.saw.siblings != nil && len(*o.saw.siblings) > 0 && !slices.Equal(*o.saw.siblings, []string{o.saw.content.text}) {
		result += fmt.Sprint(" with the siblings ", *o.saw.siblings)
	}
	if !o.version.Equal(kvstore.Version{}) {
		result += fmt.Sprintf(", version %04x", uint16(crc32.ChecksumIEEE([]byte(o.version.String()))))
	}
	return result
}

func (a arguments) String() string {
	if a.commands != nil && a.basis == 0 {
		return fmt.Sprint(a.commands)
	}
	var told []string
	tell := func(drawn bool, format string, argument any) {
		if drawn {
			told = append(told, fmt.Sprintf(format, argument))
		}
	}
	tell(a.commands != nil, "%v", a.commands)
	tell(a.commands == nil && a.text != "", "%s", a.text)
	tell(a.commands == nil && a.delta != 0, "%+d", a.delta)
	tell(a.added != "", "+%s", a.added)
	tell(a.removed != "", "-%s", a.removed)
	tell(a.asked != "", "%s?", a.asked)
	tell(a.request != "", "id %s", a.request)
	tell(a.ttl != 0, "for %v", a.ttl)
	tell(a.basis != 0, "version of #%d", a.basisID)
	if told == nil {
		return ""
	}
	return "(" + strings.Join(told, ", ") + ")"
}

func span(from, to time.Duration) string {
	return fmt.Sprintf("%.6f-%.6f", from.Seconds(), to.Seconds())
}

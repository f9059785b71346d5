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

// An op is one call as it was made. The function of a row draws its arguments, makes the call, and notes the result.
type op struct {
	*caller
	id    int
	row   *row
	class class
	rule  rule
	host  *host // that it was sent to; nil for the Go client, which chooses by itself
	ctx   context.Context

	arguments
	start, end time.Duration
	slack      time.Duration // by which the clock that has set an expiry may differ from the one that judges it
	outcome    outcome
	answer     string          // or the error, if it was not answered
	version    kvstore.Version // that it was told, if any
	saw        sight
	pending    bool // it had not ended by the time of a shortened history

	mark      marks
	follows   marks // the ops that its caller has put before it, although they overlap
	coveredBy marks // the ops whose versions have seen all that its own has
	precedes  marks // the ops after which it can no longer take effect

	// Only excuses set the rest.
	half   half
	spares []string // the values that a plain write may leave standing
	// mayMissSibling lets the op take a sibling for expired that later ones still find.
	mayMissSibling bool
	// excuses let a read pass in a state that its result does not fit. It then leaves no trace.
	excuses []func(state) bool
}

// An outcome is what the caller has learnt of an op.
type outcome int

const (
	unknown    outcome = iota // it takes effect at most once
	answered                  // it has done what its answer says, which may be a refusal
	notApplied                // it has failed, and never takes effect
)

// arguments are what an op has drawn. It leaves the others zero.
type arguments struct {
	text                  string
	delta                 int64
	added, removed, asked letters
	request               letters
	ttl                   time.Duration
	keepsTTL              bool       // the expiry stays, if there is one
	commands              [][]string // of Redis

	basis     marks // the op that has shown the version of a condition, or of a causal write
	basisID   int
	ifChanged rule // takes the place of the op's rule if that version is no longer the key's
}

// newText draws a value that no other op of the key writes. It is a number, so that INCR can go on from it.
func (o *op) newText() string {
	o.text = fmt.Sprint(1000 * o.unique())
	return o.text
}

func (o *op) newValue() []byte { return []byte(o.newText()) }

func (o *op) newDelta() int64 {
	o.delta = o.unique()
	return o.delta
}

// element draws one of few, so that ops meet in it.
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

// requestID draws one of two, so that requests are repeated.
func (o *op) requestID() kvstore.RequestID {
	o.request = oneOf[letters](o.dice, "x", "y")
	return kvstore.RequestID(o.request)
}

// longTTL outlasts the simulation, and is far from any other one of the key.
func (o *op) longTTL() time.Duration { return time.Duration(o.unique()) * time.Hour }

// shortTTL ends while the callers of the key are at work.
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

// lastVersion bases the op on the version that its caller was shown last, and gives that.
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

// expiry is when a value expires that the op has written with its TTL.
func (o *op) expiry() window {
	if o.ttl == 0 {
		return window{}
	}
	return o.windowAfter(o.ttl)
}

// windowAfter gives the time that lies d after some moment of the op.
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

// hasPlace reports whether the op belongs in the order of its key, or may.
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

package check

import (
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/vclock"
)

// Kind is the type of an operation, such as Get or Put.
type Kind uint8

const (
	Get Kind = iota
	Put
	Delete
	// Touch sets a new TTL on the key's current value.
	Touch
)

// String returns the operation's name in lower case.
func (k Kind) String() string { return [...]string{"get", "put", "delete", "touch"}[k] }

// Outcome says whether a call took effect, as reported to its caller.
type Outcome uint8

const (
	// Applied means that the call succeeded. A Get that finds no value has also succeeded.
	Applied Outcome = iota
	// NotApplied means that the call failed and had no effect.
	NotApplied
	// Unknown means that the call failed but may have taken effect.
	Unknown
)

// String returns "applied", "not applied" or "unknown".
func (o Outcome) String() string { return [...]string{"applied", "not applied", "unknown"}[o] }

// An Op is one call as its caller saw it.
type Op struct {
	Client, Node int
	Key          string
	Kind         Kind
	// Start and End are when the call began and returned, on a clock shared by the whole history. A successful call
	// took effect between them.
	Start, End time.Duration
	// Strict is true if the call's quorum overlaps with the quorum of every other strict call (R + W > N).
	Strict  bool
	Outcome Outcome
	Err     string
	// Session is true if the call was made within its client's session.
	Session bool
	// Version identifies the write of an acknowledged Put, or the newest write that a Get saw. It is zero for a Get
	// of a key that was never written, and for a Delete, which returns no version.
	Version vclock.Dot
	// Seen is the full causal version that the call returned. It may be left zero for a last-writer-wins value,
	// which the Version field describes completely.
	Seen vclock.Version
	// Replaces is the version that a causal write supersedes. It is nil for a last-writer-wins write.
	Replaces *vclock.Version
	// Siblings holds the concurrent values that a Get returned, if there were several.
	Siblings []Sibling
	// Found is true if a Get returned a value.
	Found bool
	// Value is the value written or read. Each value must be written only once in a history. NewTestValue creates
	// unique values.
	Value []byte
	// TTL is a Put's time to live, or zero. Skew is the maximum difference between the nodes' clocks, and therefore
	// the uncertainty of the expiry time.
	TTL, Skew time.Duration
	// KeepTTL is true if a Put keeps the expiry time of the value that it replaces.
	KeepTTL bool
	// Strong is true if the call used the Strong consistency level, or is an Update that may have used Paxos.
	Strong bool
	// IfAbsent and IfUnchanged are a write's conditions. If a condition fails, the write is recorded as NotApplied,
	// and the value that it found is recorded as a separate Get.
	IfAbsent    bool
	IfUnchanged *vclock.Version

	// renewedExpiry holds the earliest and latest times at which a Put's value may expire. It is set only if some
	// call on the key is a Touch or uses KeepTTL, because the Put's own TTL may then not determine the expiry.
	renewedExpiry *expiryWindow
}

// A Sibling is one of several concurrently written values of a key.
type Sibling struct {
	Dot   vclock.Dot
	Value []byte
}

func (o *Op) returnedVersion() vclock.Version {
	if o.Seen.Own.IsZero() && o.Seen.Past.Equal(vclock.History{}) {
		return vclock.Version{Past: vclock.History{Floor: o.Version}}
	}
	return o.Seen
}

// returnedValues returns all values that a Get found, including siblings.
func (o *Op) returnedValues() [][]byte {
	if len(o.Siblings) == 0 {
		if !o.Found {
			return nil
		}
		return [][]byte{o.Value}
	}
	var all [][]byte
	for _, s := range o.Siblings {
		all = append(all, s.Value)
	}
	return all
}

func hasCausalWrites(ops []Op) bool {
	return slices.ContainsFunc(ops, func(o Op) bool { return o.Replaces != nil })
}

// String describes the operation in one line.
func (o Op) String() string {
	s := fmt.Sprintf("%v-%v client %d node %d %v %s", o.Start, o.End, o.Client, o.Node, o.Kind, group.Quote(o.Key))
	if o.Kind == Put || o.Found {
		s += fmt.Sprintf(" %s", abbreviateValue(o.Value))
	}
	if !o.Version.IsZero() {
		s += fmt.Sprintf(" version %v", o.Version)
	}
	if o.TTL != 0 {
		s += fmt.Sprintf(" for %v", o.TTL)
	}
	if o.Replaces != nil {
		s += fmt.Sprintf(" replaces %v", o.Replaces)
	}
	if o.KeepTTL {
		s += " keeps the TTL"
	}
	if o.IfAbsent {
		s += " if absent"
	}
	if o.IfUnchanged != nil {
		s += fmt.Sprintf(" if unchanged since %v", o.IfUnchanged)
	}
	for _, b := range o.Siblings {
		s += fmt.Sprintf(" sibling %v %s", b.Dot, abbreviateValue(b.Value))
	}
	if o.Outcome != Applied {
		s += fmt.Sprintf(": %v", o.Outcome)
	}
	if o.Err != "" {
		s += fmt.Sprintf(" (%s)", o.Err)
	}
	return s
}

// A Violation describes an operation that contradicts one of kvstore's guarantees.
type Violation struct {
	// Rule is the ID of the checker that failed, such as "K1".
	Rule string
	Op   Op
	Why  string
}

// String describes the offending operation or key, and the reason for the violation.
func (v Violation) String() string {
	switch {
	case v.Op.End == 0 && v.Op.Key == "":
		return fmt.Sprintf("%s: %s", v.Rule, v.Why)
	case v.Op.End == 0:
		return fmt.Sprintf("%s: key %s: %s", v.Rule, group.Quote(v.Op.Key), v.Why)
	}
	return fmt.Sprintf("%s: %v\n\t%s", v.Rule, v.Op, v.Why)
}

// RunHistoryCheckers runs every checker that needs only the history of calls. final must contain reads of every key,
// made after all faults and all calls in the history had ended.
func RunHistoryCheckers(history, final []Op) []Violation {
	v := ConditionalWriteViolations(history)
	history = applyTTLRenewals(history)
	all := slices.Concat(history, final)
	v = append(v, DurabilityViolations(history, final)...)
	v = append(v, QuorumMonotonicityViolations(all)...)
	v = append(v, SessionViolations(all)...)
	v = append(v, LinearizabilityViolations(all)...)
	v = append(v, IntegrityViolations(all)...)
	return append(v, RejectedWriteViolations(all)...)
}

// tombstoneGCExplainsNotFound reports whether tombstone GC can explain why get found nothing, not even a tombstone. kvstore
// purges tombstones and expired values once all owners have them.
func tombstoneGCExplainsNotFound(ops []Op, get *Op) bool {
	if get.Kind != Get || get.Found || !get.Version.IsZero() {
		return false
	}
	var last time.Duration
	for i := range ops {
		if o := &ops[i]; o.Kind == Put && o.Outcome == Applied && o.End < get.Start {
			last = max(last, o.Start)
		}
	}
	// A delete explains the miss if it may have taken effect after the last acknowledged Put and before get ended.
	return expiryExplainsNotFound(ops, get) || slices.ContainsFunc(ops, func(d Op) bool {
		return d.Kind == Delete && d.Start < get.End && (d.Outcome == Unknown || (d.Outcome == Applied && d.End >= last))
	})
}

// nextDot returns the smallest dot (write ID) that is greater than d.
func nextDot(d vclock.Dot) vclock.Dot {
	if d.IsZero() {
		return vclock.Dot{Actor: 1}
	}
	d.Actor++
	if d.Actor == 0 {
		d.Stamp++
	}
	return d
}

func maxDot(a, b vclock.Dot) vclock.Dot {
	if a.Less(b) {
		return b
	}
	return a
}

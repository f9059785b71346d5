package check

import (
	"bytes"
	"fmt"
	"slices"
)

// checkCausalDurability checks the final read of a key that has causal writes. It returns a description of the
// violation, or "".
//
// Every acknowledged value must be present, expired, or superseded by a write that may have been applied. A causal
// write supersedes the values that its client had read. A last-writer-wins write may supersede any earlier or
// concurrent write.
//
// A value that an acknowledged causal write has superseded must be gone, with one exception. If a client writes
// twice, the second write's coordinator may not have received the first write yet. The first value may then remain
// as a sibling.
func checkCausalDurability(ops []Op, final Op) (violation string) {
	shown := final.returnedValues()
	sights := newSightIndex(ops, &final)
	for i := range ops {
		x := &ops[i]
		if x.Kind != Put || x.Outcome != Applied {
			continue
		}
		switch {
		case !final.returnedVersion().Contains(x.Version) && !final.mayLackSiblingsDueToTouch(ops):
			return fmt.Sprintf("lost without a trace: %v", x)
		case slices.ContainsFunc(shown, func(b []byte) bool { return bytes.Equal(b, x.Value) }):
		case x.MayBeExpired(final.End):
		case !sights.explainsAbsence(x, &final):
			return fmt.Sprintf("lost, and nobody who had seen it wrote: %v", x)
		}
	}
	for _, s := range final.Siblings {
		for i := range ops {
			if y := &ops[i]; y.Replaces != nil && y.Outcome == Applied && y.Replaces.Past.Contains(s.Dot) {
				return fmt.Sprintf("sibling %v %s is back, which this superseded: %v", s.Dot, abbreviateValue(s.Value), y)
			}
		}
	}
	return ""
}

// mayChangeValueOf reports whether the call y may have deleted the value that the Put x wrote, or replaced it with
// a different value.
func (y *Op) mayChangeValueOf(x *Op) bool {
	return y.mayOverwrite(x) && (y.Kind != Put || !bytes.Equal(y.Value, x.Value))
}

// mayOverwrite reports whether the call y may have deleted or replaced the value that the Put x wrote. Writing an
// equal value counts as replacing.
func (y *Op) mayOverwrite(x *Op) bool {
	switch {
	case y.Kind == Get || y.Outcome == NotApplied:
		return false
	case y.Replaces != nil && !y.Strong:
		return y.Replaces.Contains(x.Version)
	case y.Replaces != nil && y.Replaces.Contains(x.Version):
		return true
	case y.Kind == Put && y.Outcome == Applied:
		return x.Version.Less(y.Version) && (y.End >= x.Start || !x.Strict || !y.Strict)
	}
	return y.Outcome == Unknown || y.End >= x.Start
}

// mayLackSiblingsDueToTouch reports whether a Touch (a TTL renewal) may explain why the Get o lacks some
// concurrent writes. A Touch can keep one sibling and discard the others, which the checkers must not report as
// data loss.
func (o *Op) mayLackSiblingsDueToTouch(ops []Op) bool {
	return len(o.Seen.Past.V) == 0 && slices.ContainsFunc(ops, func(p Op) bool {
		return p.renewedExpiry != nil && p.Replaces != nil && p.Outcome != NotApplied && (p.Version == o.Version || p.Outcome == Unknown)
	})
}

package check

import (
	"bytes"
	"fmt"
	"slices"
)

// checkCausalDurability is K1 where there are causal writes: it tells why a final read cannot be.
// Every acknowledged value is there, or has expired, or some write that may have been applied has
// superseded it: a causal one whose author had seen it, or a plain one that had not
// ended before. And none is there that an acknowledged causal write has superseded;
// but for the author's own last write, which the coordinator may not have heard of.
func checkCausalDurability(ops []Op, final Op) string {
	shown := final.returnedValues()
	for i := range ops {
		x := &ops[i]
		if x.Kind != Put || x.Outcome != Applied {
			continue
		}
		switch {
		case !final.returnedVersion().Contains(x.Version) && !final.mayShowTouchedSibling(ops):
			return fmt.Sprintf("lost without a trace: %v", x)
		case slices.ContainsFunc(shown, func(b []byte) bool { return bytes.Equal(b, x.Value) }):
		case x.MayBeExpired(final.End):
		case !slices.ContainsFunc(ops, func(y Op) bool { return y.maySupersede(x) || (y.MayBeExpired(final.End) && y.mayOverwrite(x)) }):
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

// maySupersede reports whether y, another write of x's key, may have superseded x.
func (y *Op) maySupersede(x *Op) bool {
	return y.mayOverwrite(x) && (y.Kind != Put || !bytes.Equal(y.Value, x.Value))
}

// mayOverwrite is supersedes, but y may also have put the same value again.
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

// mayShowTouchedSibling reports whether a Get may show one of several causal writes that a Touch has left alone
// under its own version, which tells nothing of the others.
func (o *Op) mayShowTouchedSibling(ops []Op) bool {
	return len(o.Seen.Past.V) == 0 && slices.ContainsFunc(ops, func(p Op) bool {
		return p.renewed != nil && p.Replaces != nil && p.Outcome != NotApplied && (p.Version == o.Version || p.Outcome == Unknown)
	})
}

//go:build system || invariants

package defaults

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"
	"strings"
	"time"

	"example.com/kvstore"
)

// A history records the ops on one key.
type history struct {
	ops       []*op
	disturbed bool  // owners may have failed or stalled during the history
	marks     marks // the bits already assigned to ops
}

// newMark returns a bit that is not yet assigned to any op.
func (h *history) newMark() marks {
	h.marks |= origin
	if h.marks == ^marks(0) {
		panic("the history has too many ops that others refer to")
	}
	mark := marks(1) << bits.Len64(uint64(h.marks))
	h.marks |= mark
	return mark
}

// markOf returns the bit that identifies o, and assigns one if necessary.
func (h *history) markOf(o *op) marks {
	if o.mark == 0 {
		o.mark = h.newMark()
	}
	return o.mark
}

// overlapping returns the other ops that may have run concurrently with o.
func (h *history) overlapping(o *op) []*op {
	return slices.DeleteFunc(slices.Clone(h.ops), func(other *op) bool {
		endedBefore := other.end < o.start && other.outcome != unknown
		return other.id == o.id || endedBefore || other.start > o.end
	})
}

// judged returns copies of the ops that must be linearized, relaxed by the allowed exceptions to linearizability.
func (h *history) judged(allowed []excuse) (ops []*op) {
	scratch := history{disturbed: h.disturbed, marks: h.marks}
	for _, original := range h.ops {
		o := new(*original)
		scratch.ops = append(scratch.ops, o)
		if o.hasPlace() {
			ops = append(ops, o)
		}
	}
	scratch.markCovers()
	for _, e := range allowed {
		var loosened []*op
		for _, o := range ops {
			loosened = append(loosened, e.loosen(&scratch, o)...)
		}
		ops = loosened
	}
	return ops
}

// markCovers sets each op's coveredBy to the other ops that returned the same version or one that covers it. It
// skips plain writes, because a write superseded in flight keeps its old timestamp, which no reader has seen.
// The same holds for a causal write beside a plain one.
func (h *history) markCovers() {
	for _, o := range h.ops {
		mayBeSuperseded := o.class == plainWrite || o.class == causalWrite && len(h.rivals(o, plainWrite)) > 0
		if o.outcome != answered || o.version.Equal(kvstore.Version{}) || mayBeSuperseded {
			continue
		}
		for _, other := range h.ops {
			if other != o && other.outcome == answered && other.version.Clock().Covers(o.version.Clock()) {
				o.coveredBy |= h.markOf(other)
			}
		}
	}
}

// verdict returns "" if the history is linearizable. Otherwise it describes the shortest failing prefix, without
// irrelevant reads.
func (h *history) verdict() string {
	if h.linearizable() {
		return ""
	}
	byEnd := slices.SortedStableFunc(slices.Values(h.ops), func(a, b *op) int { return cmp.Compare(a.end, b.end) })
	first := byEnd[slices.IndexFunc(byEnd, func(o *op) bool { return !h.until(o.end).linearizable() })]
	short := h.until(first.end)
	for _, o := range slices.Backward(short.ops) {
		shorter := short.without(o)
		if !o.class.writes() && o.mark == 0 && !shorter.linearizable() {
			short = shorter
		}
	}
	return fmt.Sprintf("no order of these calls explains what was known when #%d ended:\n%v", first.id, short)
}

// until returns the history as it was known at the given time.
func (h *history) until(moment time.Duration) *history {
	known := &history{disturbed: h.disturbed, marks: h.marks}
	for _, o := range h.ops {
		if o.start > moment {
			continue
		}
		if o.end > moment {
			o = new(*o)
			o.outcome, o.follows, o.pending = unknown, 0, true
		}
		known.ops = append(known.ops, o)
	}
	return known
}

func (h *history) without(o *op) *history {
	rest := *h
	rest.ops = slices.DeleteFunc(slices.Clone(h.ops), func(other *op) bool { return other == o })
	return &rest
}

func (h *history) String() string {
	var lines strings.Builder
	for _, o := range h.ops {
		fmt.Fprintln(&lines, o)
	}
	return lines.String()
}

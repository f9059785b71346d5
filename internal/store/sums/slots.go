package sums

import "slices"

// maxSlots bounds the slots of one partition.
const maxSlots = 8

// Slots are the sums of one partition by spans of stamps, ascending. All calls must give the same
// width of a span. While the horizon stands still, the oldest slots are folded into one.
type Slots []slot

// A slot has the sum of records with stamps from low to high.
type slot struct {
	low, high uint64
	sum       Sum
}

// add counts a sum of one span. No slots are folded across the promise, where the sum of
// the present round ends and that of the next one begins.
func (s *Slots) add(x slot, width, promised uint64) {
	first := x.low - x.low%width
	i := len(*s)
	for i > 0 && (*s)[i-1].high >= first {
		i--
	}
	if i < len(*s) && (*s)[i].low/width <= x.low/width {
		(*s)[i] = (*s)[i].with(x)
		return
	}
	if len(*s) == maxSlots {
		s.fold(width, promised)
		s.add(x, width, promised)
		return
	}
	*s = slices.Insert(*s, i, x)
}

func (a slot) with(b slot) slot {
	return slot{min(a.low, b.low), max(a.high, b.high), a.sum.Plus(b.sum)}
}

// fold makes one slot of the oldest two that lie on the same side of the promise's span.
func (s *Slots) fold(width, promised uint64) {
	i := 0
	for (*s)[i].low/width <= promised/width && promised/width <= (*s)[i+1].high/width {
		i++ // at most twice, since slots share no span
	}
	*s = slices.Replace(*s, i, i+2, (*s)[i].with((*s)[i+1]))
}

// Between adds up all that was counted above the horizon and up to a stamp, and what shares a slot
// with that. Equal sums of more records prove no less.
func (s Slots) Between(horizon, upTo, width uint64) (sum Sum) {
	for _, x := range s {
		if x.high > horizon && x.low/width <= upTo/width {
			sum = sum.Plus(x.sum)
		}
	}
	return sum
}

// Drop removes the slots that lie behind a horizon.
func (s *Slots) Drop(horizon uint64) {
	*s = slices.DeleteFunc(*s, func(x slot) bool { return x.high <= horizon })
	if len(*s) == 0 {
		*s = nil
	}
}

package lsm

import "math"

// A record whose value has expired must stay until the horizon has passed its deadline, since it hides
// older writes. Its value need not. A compaction therefore strips the record: it drops the value and
// negates the deadline. A negative deadline has passed by every clock, so no reader takes the rest for an
// empty value, and it loses the join with a whole copy of the same write.
//
// Causal records stay whole, because replicas compare them by their bytes.

// expiredBefore is Options.ExpiredBefore, or a time before all deadlines.
func (t *Tree) expiredBefore() int64 {
	if t.o.ExpiredBefore == nil {
		return math.MinInt64
	}
	return t.o.ExpiredBefore()
}

// strippable is how many bytes of r's value may go once it has expired.
func (t *Tree) strippable(r *Record) int {
	switch {
	case r.Kind != Value || r.Deadline <= 0:
		return 0
	case t.o.HeaderBytes != nil:
		return len(r.Value) - t.o.HeaderBytes(r)
	}
	return len(r.Value)
}

// strip strips r if its deadline is before the given time, and reports whether it did.
func (t *Tree) strip(r *Record, expiredBefore int64) bool {
	if r.Deadline >= expiredBefore {
		return false
	}
	n := t.strippable(r)
	if n > 0 {
		r.Value, r.Deadline = r.Value[:len(r.Value)-n], -r.Deadline
	}
	return n > 0
}

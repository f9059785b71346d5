package check

import (
	"slices"
	"time"
)

// deadlineStep is what a deadline may be off by, since it is kept in whole milliseconds.
const deadlineStep = time.Millisecond

// MayBeExpired reports whether o may have put a value that had expired by the given time.
func (o *Op) MayBeExpired(by time.Duration) bool {
	return o.Kind == Put && o.Outcome != NotApplied && o.firstExpiry() <= by
}

// firstExpiry is the earliest time at which a node may take the value of a Put for expired.
func (o *Op) firstExpiry() time.Duration {
	if o.renewed != nil {
		return o.renewed.first
	}
	if o.TTL == 0 {
		return never
	}
	return sumOf(o.Start-o.Skew-deadlineStep, o.TTL)
}

// lastExpiry is the latest such time. A Put that was not acknowledged may be stamped at any time.
func (o *Op) lastExpiry() time.Duration {
	if o.renewed != nil {
		return o.renewed.last
	}
	if o.TTL == 0 || o.Outcome != Applied {
		return never
	}
	return sumOf(o.End+o.Skew+deadlineStep, o.TTL)
}

// A span is the earliest and the latest time at which a value expires.
type span struct{ first, last time.Duration }

// withRenewals gives the history without its touches, and has each Put know what these and KeepTTL
// may have made of its deadline.
func withRenewals(history []Op) (renewed []Op) {
	for _, ops := range byKey(history) {
		moves := slices.ContainsFunc(ops, func(o Op) bool { return o.Kind == Touch || o.KeepTTL })
		for i, o := range ops {
			if moves && o.Kind == Put {
				o.renewed = lifeOf(ops, &ops[i])
			}
			if o.Kind != Touch {
				renewed = append(renewed, o)
			}
		}
	}
	return renewed
}

// lifeOf joins the deadlines that the value of a Put may get. One does not count towards the earliest
// if a Touch has certainly taken its place in time.
func lifeOf(ops []Op, put *Op) *span {
	life := span{first: never}
	for i := range ops {
		o := &ops[i]
		touches := o.Kind == Touch && !o.before(put)
		inherited := put.KeepTTL && (o.Kind == Put || o.Kind == Touch) && !put.before(o)
		if o != put && (o.Outcome == NotApplied || (!touches && !inherited)) {
			continue
		}
		life.last = max(life.last, o.lastExpiry())
		inTime := func(t Op) bool {
			return t.Kind == Touch && t.Outcome == Applied && o.before(&t) && t.End < o.firstExpiry() && put.Strict
		}
		if o.firstExpiry() < life.first && !slices.ContainsFunc(ops, inTime) {
			life.first = o.firstExpiry()
		}
	}
	return &life
}

// before reports whether o was acknowledged before p began.
func (o *Op) before(p *Op) bool { return o.Outcome == Applied && o.End < p.Start }

// sumOf adds a TTL to a time without overflowing.
func sumOf(t, ttl time.Duration) time.Duration { return min(t, never-ttl) + ttl }

// goneBy gives for each value of a key the time after which no Put of it is alive.
func goneBy(ops []Op) map[string]time.Duration {
	gone := map[string]time.Duration{}
	for i := range ops {
		if o := &ops[i]; o.Kind == Put {
			gone[string(o.Value)] = max(gone[string(o.Value)], o.lastExpiry())
		}
	}
	return gone
}

// allExpired reports whether expiry explains that a Get finds nothing: something may have expired,
// and each Put that the Get should have seen has done so itself, or has given way to a write that
// leaves nothing or is explained in the same way.
func allExpired(ops []Op, get *Op) bool {
	if !slices.ContainsFunc(ops, func(o Op) bool { return o.MayBeExpired(get.End) }) {
		return false
	}
	due := func(o *Op) bool { return o.Kind == Put && o.Outcome == Applied && o.End < get.Start }
	for i := range ops {
		x := &ops[i]
		if due(x) && !x.MayBeExpired(get.End) && !slices.ContainsFunc(ops, func(y Op) bool {
			return y.Start < get.End && y.covers(x) && (y.Kind == Delete || y.MayBeExpired(get.End) || due(&y))
		}) {
			return false
		}
	}
	return true
}

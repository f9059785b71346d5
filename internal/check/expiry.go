package check

import (
	"slices"
	"time"
)

// expiryResolution is what a deadline may be off by, since it is kept in whole milliseconds.
const expiryResolution = time.Millisecond

// MayBeExpired reports whether o may have put a value that had expired by the given time.
func (o *Op) MayBeExpired(by time.Duration) bool {
	return o.Kind == Put && o.Outcome != NotApplied && o.earliestExpiry() <= by
}

// earliestExpiry is the earliest time at which a node may take the value of a Put for expired.
func (o *Op) earliestExpiry() time.Duration {
	if o.renewed != nil {
		return o.renewed.first
	}
	if o.TTL == 0 {
		return never
	}
	return saturatingAdd(o.Start-o.Skew-expiryResolution, o.TTL)
}

// latestExpiry is the latest such time. A Put that was not acknowledged may be stamped at any time.
func (o *Op) latestExpiry() time.Duration {
	if o.renewed != nil {
		return o.renewed.last
	}
	if o.TTL == 0 || o.Outcome != Applied {
		return never
	}
	return saturatingAdd(o.End+o.Skew+expiryResolution, o.TTL)
}

// A expiryWindow is the earliest and the latest time at which a value expires.
type expiryWindow struct{ first, last time.Duration }

// withRenewals gives the history without its touches, and has each Put know what these and KeepTTL
// may have made of its deadline.
func withRenewals(history []Op) (renewed []Op) {
	for _, ops := range groupByKey(history) {
		moves := slices.ContainsFunc(ops, func(o Op) bool { return o.Kind == Touch || o.KeepTTL })
		for i, o := range ops {
			if moves && o.Kind == Put {
				o.renewed = possibleExpiryWindow(ops, &ops[i])
			}
			if o.Kind != Touch {
				renewed = append(renewed, o)
			}
		}
	}
	return renewed
}

// possibleExpiryWindow joins the deadlines that the value of a Put may get. One does not count towards the earliest
// if a Touch has certainly taken its place in time.
func possibleExpiryWindow(ops []Op, put *Op) *expiryWindow {
	window := expiryWindow{first: never}
	for i := range ops {
		o := &ops[i]
		touches := o.Kind == Touch && !o.ackedBefore(put)
		inherited := put.KeepTTL && (o.Kind == Put || o.Kind == Touch) && !put.ackedBefore(o)
		if o != put && (o.Outcome == NotApplied || (!touches && !inherited)) {
			continue
		}
		window.last = max(window.last, o.latestExpiry())
		inTime := func(t Op) bool {
			return t.Kind == Touch && t.Outcome == Applied && o.ackedBefore(&t) && t.End < o.earliestExpiry() && put.Strict
		}
		if o.earliestExpiry() < window.first && !slices.ContainsFunc(ops, inTime) {
			window.first = o.earliestExpiry()
		}
	}
	return &window
}

// ackedBefore reports whether o was acknowledged before p began.
func (o *Op) ackedBefore(p *Op) bool { return o.Outcome == Applied && o.End < p.Start }

// saturatingAdd adds a TTL to a time without overflowing.
func saturatingAdd(t, ttl time.Duration) time.Duration { return min(t, never-ttl) + ttl }

// latestExpiryByValue gives for each value of a key the time after which no Put of it is alive.
func latestExpiryByValue(ops []Op) map[string]time.Duration {
	gone := map[string]time.Duration{}
	for i := range ops {
		if o := &ops[i]; o.Kind == Put {
			gone[string(o.Value)] = max(gone[string(o.Value)], o.latestExpiry())
		}
	}
	return gone
}

// expiryExplainsMiss reports whether expiry explains that a Get finds nothing: something may have expired,
// and each Put that the Get should have seen has done so itself, or has given way to a write that
// leaves nothing or is explained in the same way.
func expiryExplainsMiss(ops []Op, get *Op) bool {
	if !slices.ContainsFunc(ops, func(o Op) bool { return o.MayBeExpired(get.End) }) {
		return false
	}
	due := func(o *Op) bool { return o.Kind == Put && o.Outcome == Applied && o.End < get.Start }
	for i := range ops {
		x := &ops[i]
		if due(x) && !x.MayBeExpired(get.End) && !slices.ContainsFunc(ops, func(y Op) bool {
			return y.Start < get.End && y.mayOverwrite(x) && (y.Kind == Delete || y.MayBeExpired(get.End) || due(&y))
		}) {
			return false
		}
	}
	return true
}

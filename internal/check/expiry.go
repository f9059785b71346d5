package check

import (
	"slices"
	"time"
)

// expiryResolution is the possible rounding error of an expiry time, which is stored in whole milliseconds.
const expiryResolution = time.Millisecond

// MayBeExpired reports whether o is a Put whose value may have expired by the given time. It returns false for a
// Put that is known to have had no effect.
func (o *Op) MayBeExpired(by time.Duration) bool {
	return o.Kind == Put && o.Outcome != NotApplied && o.earliestExpiry() <= by
}

// earliestExpiry returns the earliest time at which a node may consider the Put's value expired.
func (o *Op) earliestExpiry() (sinceHistoryStart time.Duration) {
	if o.renewedExpiry != nil {
		return o.renewedExpiry.first
	}
	if o.TTL == 0 {
		return never
	}
	return saturatingAdd(o.Start-o.Skew-expiryResolution, o.TTL)
}

// latestExpiry returns the time by which every node must consider the Put's value expired. An unacknowledged Put
// has no such limit, because it may get its timestamp at any later time.
func (o *Op) latestExpiry() (sinceHistoryStart time.Duration) {
	if o.renewedExpiry != nil {
		return o.renewedExpiry.last
	}
	if o.TTL == 0 || o.Outcome != Applied {
		return never
	}
	return saturatingAdd(o.End+o.Skew+expiryResolution, o.TTL)
}

// An expiryWindow is the earliest and the latest time at which a value may expire.
type expiryWindow struct{ first, last time.Duration }

// applyTTLRenewals removes the TTL renewals (Touch calls) from the history. In their place, it notes on each
// affected Put the earliest and latest time at which its value may expire. It does the same for Puts that inherit a
// TTL through KeepTTL.
func applyTTLRenewals(history []Op) (renewed []Op) {
	for _, ops := range groupByKey(history) {
		moves := slices.ContainsFunc(ops, func(o Op) bool { return o.Kind == Touch || o.KeepTTL })
		for i, o := range ops {
			if moves && o.Kind == Put {
				o.renewedExpiry = possibleExpiryWindow(ops, &ops[i])
			}
			if o.Kind != Touch {
				renewed = append(renewed, o)
			}
		}
	}
	return renewed
}

// possibleExpiryWindow returns the earliest and latest time at which the value written by put may expire. Besides
// put's own TTL, it considers TTLs set by Touch calls and, if put uses KeepTTL, the TTL of the replaced value.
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

// latestExpiryByValue maps each value of a key to the time by which all Puts of that value have expired.
func latestExpiryByValue(ops []Op) map[string]time.Duration {
	gone := map[string]time.Duration{}
	for i := range ops {
		if o := &ops[i]; o.Kind == Put {
			gone[string(o.Value)] = max(gone[string(o.Value)], o.latestExpiry())
		}
	}
	return gone
}

// expiryExplainsNotFound reports whether expiry can explain why get found nothing. It requires at least one value
// that may have expired. In addition, each Put that was acknowledged before get began needs one of these
// explanations:
//   - Its value may have expired or been deleted.
//   - It may have been overwritten by a value that may have expired.
//   - It may have been overwritten by another Put that was acknowledged before get began.
func expiryExplainsNotFound(ops []Op, get *Op) bool {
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

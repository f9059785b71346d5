package cluster

import (
	"encoding/binary"
	"math"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A value that a call has found expired must stay so when most clocks are set back. Timestamps never go back, so the
// members remember such values by bounds on their timestamps and deadlines, and exchange these when they compare their
// clocks (rule: stays-expired).
//
// The members do not notice a step at the same moment. One that still goes by the old time may set a bound above the
// timestamps of values whose TTLs count from the new time. The deadlines of such values lie further before their
// timestamps than the bound's lead explains, which keeps them out of the bound.

// leadSlack is how much the lead of the timestamps may change without a step, beyond MaxClockOffset. Timestamps jump
// ahead after a crash, and slow down after a step.
const leadSlack = 3 * time.Second

// ObserveExpiry returns the time by which to check the TTLs in set, and notes the values that have expired by now. The
// result is now, unless a value was found expired at a later time. A new TTL must not count from it.
func (c *Cluster) ObserveExpiry(set vclock.Set, now time.Time) time.Time {
	nowMillis := now.UnixMilli()
	var lastExpired int64
	firstLive := int64(math.MaxInt64)
	for _, s := range set.Siblings {
		switch {
		case s.Deadline <= 0:
			// The value never expires, or has expired by every clock.
		case s.Deadline <= nowMillis:
			if !paxos.ToClientSibling(s).Tombstone {
				c.NoteExpired(s.Dot.Stamp, s.Deadline)
			}
		case c.isKnownExpired(s.Dot.Stamp, s.Deadline):
			lastExpired = max(lastExpired, s.Deadline)
		default:
			firstLive = min(firstLive, s.Deadline)
		}
	}
	// A sibling that was written after the step must not end early.
	if lasting := min(lastExpired, firstLive-1); lasting > nowMillis {
		return time.UnixMilli(lasting)
	}
	return now
}

// ObserveExpiryOfRecord is like ObserveExpiry, for a record.
func (c *Cluster) ObserveExpiryOfRecord(r *replica.Record, now time.Time) time.Time {
	if r.Causal {
		set, _ := r.Set() // A corrupt record has no values.
		return c.ObserveExpiry(set, now)
	}
	only := [...]vclock.Sibling{{Dot: r.Dot, Deadline: r.Deadline, Value: r.Value}}
	return c.ObserveExpiry(vclock.Set{Siblings: only[:]}, now)
}

// NoteExpired records that a call has found a value expired, given its stored timestamp and its deadline.
func (c *Cluster) NoteExpired(stamp uint64, deadlineMillis int64) {
	if !defences.StaysExpired.On() || c.isKnownExpired(stamp, deadlineMillis) || !c.isTimeConfirmed() {
		return
	}
	now := c.NowForExpiry().UnixMilli()
	if deadlineMillis > now {
		return
	}
	found := store.ExpiryBound{Stamp: stamp, Deadline: deadlineMillis, Lead: c.leadForBound(stamp, deadlineMillis, now)}
	for _, b := range c.store.Expired.Bounds() {
		// Absorb the bounds whose deadlines have passed too, so that they do not pile up. One with a larger lead may
		// come from a member that already knows of a step.
		if b.Deadline <= now && b.Lead <= found.Lead+c.leadSlackMillis() {
			found.Stamp = max(found.Stamp, b.Stamp)
			found.Deadline = max(found.Deadline, b.Deadline)
		}
	}
	c.addExpiryBound(found)
}

// leadForBound returns the lead for a bound that is to include the given value.
func (c *Cluster) leadForBound(stamp uint64, deadlineMillis, nowMillis int64) int64 {
	stampsMillis := c.store.Clock.PhysicalTime().UnixMilli()
	writtenMillis := vclock.StampTime(stamp).UnixMilli()
	lead := stampsMillis - nowMillis
	if c.View().Alone() || stampsMillis-writtenMillis > c.maxMillisToNoticeStep() {
		// This node knows of all steps before the write, and the lead may have shrunk since.
		lead = max(lead, writtenMillis-deadlineMillis)
	}
	return max(lead, 0)
}

// isTimeConfirmed reports whether most clocks have recently agreed with NowForExpiry. Otherwise this node must not
// make values expire at the others.
func (c *Cluster) isTimeConfirmed() bool {
	if v := c.View(); v == nil || v.Alone() {
		return v != nil
	}
	agreed := c.clocks.agreed.Load()
	return agreed != nil && run.Since(agreed.At) <= readingLifetimeIntervals*c.cfg.GossipInterval && !c.IsConfinedToOwnDataCentre()
}

// maxMillisToNoticeStep returns for how long isTimeConfirmed may hold after the other clocks have stepped, plus the
// time by which a write's timestamp may precede the start of its TTL.
func (c *Cluster) maxMillisToNoticeStep() int64 {
	return (2*readingLifetimeIntervals*c.cfg.GossipInterval + c.life.MaxRequest).Milliseconds()
}

func (c *Cluster) leadSlackMillis() int64 { return (c.life.MaxClockOffset + leadSlack).Milliseconds() }

// isKnownExpired reports whether a bound includes the value with the given stored timestamp and deadline.
func (c *Cluster) isKnownExpired(stamp uint64, deadlineMillis int64) bool {
	for _, b := range c.store.Expired.Bounds() {
		if b.Deadline < deadlineMillis {
			return false
		}
		// The timestamps were ahead by at least this much when the TTL began.
		lead := vclock.StampTime(stamp).UnixMilli() - deadlineMillis
		if c.boundIncludes(b, store.ExpiryBound{Stamp: stamp, Deadline: deadlineMillis, Lead: lead}) {
			return true
		}
	}
	return false
}

func (c *Cluster) boundIncludes(outer, inner store.ExpiryBound) bool {
	if inner.Stamp > outer.Stamp || inner.Deadline > outer.Deadline {
		return false
	}
	age := vclock.StampTime(outer.Stamp).Sub(vclock.StampTime(inner.Stamp)).Milliseconds()
	mayFollowStep := inner.Lead > outer.Lead+c.leadSlackMillis() && age <= c.maxMillisToNoticeStep()
	return !mayFollowStep || !defences.ExpiryLead.On()
}

func (c *Cluster) addExpiryBound(b store.ExpiryBound) {
	// This node's later writes must lie above the bound. If its clock refuses to advance that far, the bound is
	// offered again with the next comparison.
	if c.store.Clock.Observe(b.Stamp) == nil {
		c.store.Expired.Add(b, c.boundIncludes)
	}
}

// appendExpiryBounds appends the number of bounds, and then the bounds.
func (c *Cluster) appendExpiryBounds(b []byte) []byte {
	bounds := c.store.Expired.Bounds()
	b = binary.LittleEndian.AppendUint64(b, uint64(len(bounds)))
	return store.AppendExpiryBounds(b, bounds)
}

// consumeExpiryBounds adopts the bounds that a member's appendExpiryBounds has written, and returns the rest of b.
func (c *Cluster) consumeExpiryBounds(b []byte) (rest []byte) {
	size := int(min(uint64At(b, 0), store.MaxExpiryBounds)) * store.ExpiryBoundBytes
	if len(b) < 8+size {
		return nil
	}
	for _, bound := range store.DecodeExpiryBounds(b[8 : 8+size]) {
		c.addExpiryBound(bound)
	}
	return b[8+size:]
}

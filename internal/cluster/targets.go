package cluster

import (
	"cmp"
	"math"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/base/worst"
)

// HedgeAfter is how long a read waits, in addition to the round-trip time, before it sends a hedged request to one
// more owner. Without hedging, a hung owner would stall reads for the seconds that the failure detector needs to
// notice it.
const HedgeAfter = 100 * time.Millisecond

// An owner is slow if its read latency exceeds:
//
//	slowFactor * fastest owner's latency + slowSlack + round trip / 4
//
// The latencies exclude the network round trip. The last term allows for network jitter.
const (
	slowFactor = 4
	slowSlack  = 5 * time.Millisecond
)

// IsMuchFarther reports whether roundTrip exceeds shortest by enough that requests should prefer the nearer node,
// rather than be spread evenly. A zero duration means unknown.
func IsMuchFarther(roundTrip, shortest time.Duration) bool {
	return shortest > 0 && roundTrip > shortest+min(shortest, 5*time.Millisecond)+time.Millisecond
}

// LongestRoundTrip returns the round-trip time to the furthest live target. A timeout for the targets' replies must
// allow for it.
func LongestRoundTrip(targets []Target) (longest time.Duration) {
	for i := range targets {
		if !targets[i].Down {
			longest = max(longest, targets[i].RoundTrip())
		}
	}
	return min(longest, maxNetworkDelay)
}

// A Target is a member together with its state and role for one call.
type Target struct {
	*Node
	// Down is set if, when the call began, the member was unreachable or in a data centre that this node may not
	// use.
	Down bool
	// Slow is set if the member answers reads much more slowly than the other owners.
	Slow bool
	// SlightlySlow is set if the member is slower than the other owners, but still answers long before a read would
	// be hedged.
	SlightlySlow bool
	// While the partition is moving, Incoming is set if the member is gaining it, and Outgoing if the member is
	// losing it.
	Incoming, Outgoing bool
	// tieBreaker orders equally good targets differently on each coordinator, to spread the load. It is the
	// member's index minus this node's index, with wraparound. It is 0 if this node does not store the partition.
	tieBreaker uint16
	// StandIn, if not nil, is the node that stores a sloppy-quorum hint on behalf of this member.
	StandIn *Node
}

// Target returns n as the destination of a call, with a snapshot of whether n is currently usable.
func (n *Node) Target() Target { return Target{Node: n, Down: !n.Up() || n.OffLimits} }

// Targets returns the owners of the partition, including nodes that it is moving to, in the order in which a read
// should try them: fast and near owners first. It reuses dst.
//
// If this node stores the partition, ties go to the owner that follows this node in the member list. Each node then
// favours a different peer, which spreads the load and lets reads be batched on one connection. Otherwise ties follow the
// preference list.
func (v *View) Targets(dst []Target, partition int) []Target {
	dst = dst[:0]
	quickest := int64(math.MaxInt64 / (2 * slowFactor))
	isHeld := v.Held.Has(partition)
	for _, i := range v.Holders(partition) {
		t := v.Nodes[i].Target()
		if v.Move != nil {
			t.Incoming = !slices.Contains(v.Ring.Owners(partition), i)
			t.Outgoing = !slices.Contains(v.Move.To.Owners(partition), i)
		}
		if mean := t.Health.latency.Load(); mean > 0 && !t.Down {
			quickest = min(quickest, mean)
		}
		if isHeld {
			t.tieBreaker = uint16(i - v.Self)
		}
		dst = append(dst, t)
	}
	for i := range dst { // a stable insertion sort
		t := &dst[i]
		h := t.Health
		t.Slow = defences.HedgedReadSlowLast.On() && (h.latency.Load() > slowFactor*quickest+int64(slowSlack+t.RoundTrip()/4) ||
			h.silent.Load() || t.hasSlowDisk())
		if t.Slow {
			hasStalled := h.silent.Load() || h.stalledAt.Load() != 0 || t.Degraded
			t.SlightlySlow = !hasStalled && h.latency.Load() < int64(HedgeAfter/5)
		}
		if worst.Latency {
			t.Slow = run.MixBits(uint64(time.Now().UnixNano())+t.UID)%2 == 0
		}
		for j := i; j > 0 && dst[j].isPreferredTo(&dst[j-1]); j-- {
			dst[j], dst[j-1] = dst[j-1], dst[j]
		}
	}
	return dst
}

// IsLikelyToAnswerSoon reports whether the target is likely to answer soon, because it is up and at most slightly slow.
func (t *Target) IsLikelyToAnswerSoon() (isWorthWaitingFor bool) {
	return !t.Down && (!t.Slow || t.SlightlySlow)
}

// Rank returns the target's sort key. The order is: this node, members in the same data centre, remote members,
// slow members, and members that are down.
func (t *Target) Rank() (sortKey int) {
	switch {
	case t.Down:
		return 4
	case t.Slow:
		return 3
	case t.Local():
		return 0
	case t.Near:
		return 1
	}
	return 2
}

// CompareLastStallTime orders two targets by how recently a read from them stalled. The result is negative if t is the
// better choice: its last stall is older than u's, or only u has stalled recently.
func (t *Target) CompareLastStallTime(u *Target) int {
	return cmp.Compare(t.Health.stalledAt.Load(), u.Health.stalledAt.Load())
}

// isPreferredTo reports whether a read should try t before u. In order of importance, it prefers the target that
// has the lower Rank, is nearer, has gone longer without a very slow read, and is in this node's zone.
func (t *Target) isPreferredTo(u *Target) bool {
	if order := t.Rank() - u.Rank(); order != 0 {
		return order < 0
	}
	if nearer := t.isNearerThan(u); nearer || u.isNearerThan(t) {
		return nearer
	}
	if order := t.CompareLastStallTime(u); order != 0 {
		return order < 0
	}
	if t.SameZone != u.SameZone {
		return t.SameZone
	}
	return t.tieBreaker < u.tieBreaker
}

// isNearerThan reports whether a typical round trip to t is much shorter than even the fastest one to u. Until
// there are enough samples, t's typical round trip is cautiously estimated as three times its fastest.
func (t *Target) isNearerThan(u *Target) bool {
	return !t.Local() && IsMuchFarther(u.RoundTrip(), cmp.Or(t.Peer.UsualRoundTrip(), 3*t.RoundTrip()))
}

// maxNetworkDelay is the most that is added to a timeout to allow for a slow network. It limits how long one hung
// member can delay a request that is sent to all members.
const maxNetworkDelay = 2 * time.Second

// assumedRoundTrip is the round-trip time that the ordinary request timeouts already allow for.
const assumedRoundTrip = 250 * time.Millisecond

// ExtraTimeoutForSlowNetwork returns how much to add to an ordinary timeout to allow for the most distant live member. It is
// 0 unless the network is very slow.
func (c *Cluster) ExtraTimeoutForSlowNetwork(v *View) time.Duration {
	return min(2*max(c.longestRoundTrip(v)-assumedRoundTrip, 0), maxNetworkDelay)
}

// ExtraTimeoutForRoundTrip returns twice the round-trip time to the most distant live member, up to maxNetworkDelay. Add it
// to a timeout that allows only for processing time.
func (c *Cluster) ExtraTimeoutForRoundTrip(v *View) time.Duration {
	return min(2*c.longestRoundTrip(v), maxNetworkDelay)
}

// longestRoundTrip returns the round-trip time to the most distant live member. The times were measured when this
// node last compared clocks with each member.
func (c *Cluster) longestRoundTrip(v *View) (longest time.Duration) {
	c.clocks.mu.Lock()
	defer c.clocks.mu.Unlock()
	for i := range v.Nodes {
		if n := &v.Nodes[i]; !n.Dead {
			longest = max(longest, 2*c.clocks.mu.readings[n.ID].uncertainty)
		}
	}
	return longest
}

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

// SpareAfter is how long a read waits for the owners it asked, beyond their round trip, before it asks one more.
// The failure detector takes seconds to notice one that stopped with its connections open.
const SpareAfter = 100 * time.Millisecond

// An owner is slow if it takes slowFactor times as long as the quickest one, and
// slowSlack more. Round trips do not count, and may vary by a quarter.
const slowFactor, slowSlack = 4, 5 * time.Millisecond

// Distant reports whether a round trip is longer than the shortest one by more than chance. Below that, load
// is better spread evenly. Zero is unknown.
func Distant(trip, shortest time.Duration) bool {
	return shortest > 0 && trip > shortest+min(shortest, 5*time.Millisecond)+time.Millisecond
}

// LongestRoundTrip is that of the furthest live target. A wait for their answers has to allow for it.
func LongestRoundTrip(targets []Target) (longest time.Duration) {
	for i := range targets {
		if !targets[i].Down {
			longest = max(longest, targets[i].RoundTrip())
		}
	}
	return min(longest, maxNetworkDelay)
}

// A Target is a member as one call sees it.
type Target struct {
	*Node
	// Down says that it was not Up, or was OffLimits, when the call began.
	Down bool
	// Slow says that it answers reads much later than the other owners.
	Slow bool
	// While the partition moves, Incoming says that it is only a new owner, and Outgoing that it
	// is only an old one.
	Incoming, Outgoing bool
	// turn is how far it comes after this node among the members, if both hold the partition.
	turn uint16
	// StandIn, if not nil, keeps a counted hint for it.
	StandIn *Node
}

// Target is n for a call that begins now.
func (n *Node) Target() Target { return Target{Node: n, Down: !n.Up() || n.OffLimits} }

// Targets gives the old and new owners of partition p, in dst's memory, in the order in which a
// read should ask them: see before. Equal ones are in the order of preference, but an owner
// begins with the member after itself. That spreads the load as well, and its reads share writes
// to one connection.
func (v *View) Targets(dst []Target, p int) []Target {
	dst = dst[:0]
	quickest := int64(math.MaxInt64 / (2 * slowFactor))
	for _, i := range v.Holders(p) {
		t := v.Nodes[i].Target()
		if v.Move != nil {
			t.Incoming, t.Outgoing = !slices.Contains(v.Ring.Owners(p), i), !slices.Contains(v.Move.To.Owners(p), i)
		}
		if mean := t.Health.latency.Load(); mean > 0 && !t.Down {
			quickest = min(quickest, mean)
		}
		if v.Held.Has(p) {
			t.turn = uint16(i - v.Self)
		}
		dst = append(dst, t)
	}
	for i := range dst { // a stable insertion sort
		h := dst[i].Health
		dst[i].Slow = defences.SlowLast && (h.latency.Load() > slowFactor*quickest+int64(slowSlack+dst[i].RoundTrip()/4) || h.silent.Load() || dst[i].diskIsSlow())
		if worst.Latency {
			dst[i].Slow = run.Mix(uint64(run.Now().UnixNano())+dst[i].UID)%2 == 0
		}
		for j := i; j > 0 && dst[j].isPreferredTo(&dst[j-1]); j-- {
			dst[j], dst[j-1] = dst[j-1], dst[j]
		}
	}
	return dst
}

// Rank orders targets: this node, live ones near and far, slow ones, those that are down.
func (t *Target) Rank() int {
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

// CompareStalls is negative if t has stalled a read longer ago than u, or not within stallPenaltyDuration.
func (t *Target) CompareStalls(u *Target) int {
	return cmp.Compare(t.Health.stalledAt.Load(), u.Health.stalledAt.Load())
}

// isPreferredTo reports whether a read asks t rather than u: by Rank, by distance, by how long ago each has stalled,
// and by zone.
func (t *Target) isPreferredTo(u *Target) bool {
	if t.Rank() != u.Rank() {
		return t.Rank() < u.Rank()
	}
	if nearer := t.nearerThan(u); nearer || u.nearerThan(t) {
		return nearer
	}
	if order := t.CompareStalls(u); order != 0 {
		return order < 0
	}
	if t.SameZone != u.SameZone {
		return t.SameZone
	}
	return t.turn < u.turn
}

// nearerThan reports whether even the best round trip to u is longer than the usual one to t. The first few
// to t may have been lucky, so they count threefold.
func (t *Target) nearerThan(u *Target) bool {
	return !t.Local() && Distant(u.RoundTrip(), cmp.Or(t.Peer.UsualRoundTrip(), 3*t.RoundTrip()))
}

// maxNetworkDelay bounds Distance and Patience, and with them how long a member that hangs holds up a question to all.
const maxNetworkDelay = 2 * time.Second

// assumedRoundTrip is the round trip that every wait for an answer allows for.
const assumedRoundTrip = 250 * time.Millisecond

// Distance is how much longer than usual the slowest live member may take to answer. It is 0 unless the
// network is very slow.
func (c *Cluster) Distance(v *View) time.Duration {
	return min(2*max(c.longestRoundTrip(v)-assumedRoundTrip, 0), maxNetworkDelay)
}

// Patience is how long the network may take for the answer of the slowest live member. It is for a wait
// that is too short to allow for the usual distance.
func (c *Cluster) Patience(v *View) time.Duration {
	return min(2*c.longestRoundTrip(v), maxNetworkDelay)
}

// longestRoundTrip goes by the last comparison of clocks with each live member.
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

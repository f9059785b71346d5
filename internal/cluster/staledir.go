package cluster

import (
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file detects a stale data directory, such as a restored disk snapshot, which may hold values that the other
// nodes have deleted and purged (rule: stale-directory).
//
// Tombstones up to time T are purged only after every owner has recorded on disk that it accepts no more writes at
// or below T. T then becomes the partition's GC horizon. If a peer's horizon is later than what this node has
// recorded, this node's disk must have been rolled back. After each start, a node requests every voter's horizons
// along with its time, and does not trust its directory until it has compared them.

// A data directory that comes from a very recent backup can be stale even though its tombstone GC horizons are
// current. Nodes therefore also tell each other whether they were started from a backup. A node started that way is
// stale if another owner still has its original directory. If all owners were started from backups, the whole
// cluster has been restored, and none is stale.

// appendGCHorizons extends an OpClock reply to the member with the given UID. That member uses the added fields to
// detect whether its data directory is stale. They are:
//   - whether this node was started from a backup;
//   - the tombstone GC horizons of the partitions that both nodes own, run-length encoded as (count, timestamp)
//     pairs.
func (c *clockMonitor) appendGCHorizons(reply []byte, uid uint64) []byte {
	v := c.cluster.View()
	if v.Node(uid) == nil {
		return reply
	}
	// If this node's own directory is stale, recovery has reset its tombstone GC horizons to 0. Send the values
	// from before the reset, so that a peer with an even older directory still finds out that it is stale.
	proven := c.cluster.store.Horizons.LastValidGCHorizons()
	horizons := make([]vclock.Dot, v.Ring.Partitions())
	for p := range v.PartitionsSharedWith(uid).All() {
		horizons[p] = proven[p]
	}
	reply = append(reply, encodeUint64s(boolToUint64(c.cluster.store.Self.FromBackup))...)
	for _, run := range replica.HorizonRuns(horizons) {
		reply = append(reply, encodeUint64s(uint64(run.Count), run.Horizon.Stamp)...)
	}
	return reply
}

// decodeGCHorizons decodes the run-length encoded GC horizons that appendGCHorizons wrote. It returns nil if b is
// empty.
func decodeGCHorizons(b []byte) (runs []replica.HorizonRun, fromBackup bool) {
	fromBackup = uint64At(b, 0) != 0
	for b = b[min(len(b), 8):]; len(b) >= 16 && len(runs) < replica.MaxHorizonRuns; b = b[16:] {
		count := uint32(min(uint64At(b, 0), replica.MaxHorizonRuns))
		runs = append(runs, replica.HorizonRun{Count: count, Horizon: vclock.Dot{Stamp: uint64At(b, 1)}})
	}
	return runs, fromBackup
}

// needsGCHorizonsFrom reports whether to ask member id how far it has purged tombstones. This node asks each member
// once per start, to check that its own data directory is not a stale copy.
func (c *clockMonitor) needsGCHorizonsFrom(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.mu.horizonsCompared[id]
}

// repliesAwaitingStaleDirCheck returns the peers' clock readings that carry unchecked tombstone GC horizons.
// Checking these horizons shows whether the local data directory is a stale copy.
func (c *clockMonitor) repliesAwaitingStaleDirCheck() (byNodeID map[string]clockReading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, r := range c.mu.readings {
		if r.horizons != nil && !c.mu.horizonsCompared[id] {
			if byNodeID == nil {
				byNodeID = map[string]clockReading{}
			}
			byNodeID[id] = r
		}
	}
	return byNodeID
}

// detectStaleDirectory checks whether the local data directory is a stale copy, by comparing its tombstone GC
// progress with the peers'. If so, it marks the directory as stale. Peers with a newer membership epoch are
// compared later, once this node knows which partitions it still owns.
func (c *clockMonitor) detectStaleDirectory() {
	for id, r := range c.repliesAwaitingStaleDirCheck() {
		v := c.cluster.View()
		i := v.Ring.Index(id)
		if i < 0 || r.epoch > v.Number {
			continue
		}
		if why := c.staleDirReason(v, v.Nodes[i].UID, &r); why != "" {
			if err := c.cluster.store.Damage.MarkStaleDirectory(why); err != nil {
				// Marking the directory as stale failed. Discard the peer's reply, and try again after the next
				// clock check with that peer.
				c.dropReading(id)
				continue
			}
		}
		c.mu.Lock()
		c.mu.horizonsCompared[id] = true
		c.mu.Unlock()
	}
}

// staleDirReason describes how the reply r from the member uid proves that the local data directory is stale. It
// returns "" if r proves nothing.
func (c *clockMonitor) staleDirReason(v *View, uid uint64, r *clockReading) string {
	unchanged := v.Ring.Select(func(p int) bool { return v.Ring.Changed(p) <= r.epoch })
	partitions := v.PartitionsSharedWith(uid).Intersect(unchanged).Without(c.cluster.store.Damage.IncompletePartitions())
	switch {
	case c.cluster.store.Horizons.IsStaleComparedToPeer(partitions, replica.Horizons(r.horizons, v.Ring.Partitions())):
		return "another owner's horizon is above what this node has promised"
	case c.cluster.store.Self.FromBackup && !r.fromBackup && !c.cluster.IsDataDirConfirmedCurrent() &&
		partitions.Len() > 0 && v.Ring.Replicated():
		return "it is a backup, and another owner has moved on since"
	}
	return ""
}

package cluster

import (
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file detects a stale data directory, such as a restored disk snapshot. Every owner advances a partition's
// closed timestamp before any owner advances the horizon to it. A node that sees a horizon above its own closed
// timestamp therefore runs on a stale directory, and may hold values that the others have deleted and purged
// (rule: older-copy). After each start, a node requests every voter's horizons once, together with its time. It does not
// trust its directory until it has compared them.

// A backup may be so recent that no horizon has passed it. However, a backup is marked as such, and the node treats
// it as stale if another owner is not running on a backup. If all owners run on backups, the whole cluster has been
// restored.

// appendHorizons extends an OpClock reply. It appends whether this node runs on a backup, and the horizons of the
// partitions shared with the member uid. The horizons are run-length encoded as (count, timestamp) pairs.
func (c *clockMonitor) appendHorizons(reply []byte, uid uint64) []byte {
	v := c.cluster.View()
	if v.Node(uid) == nil {
		return reply
	}
	// Include horizons that this node reset after finding its own directory stale. They can still expose an even
	// older directory.
	proven := c.cluster.store.Horizons.LastProvenHorizons()
	horizons := make([]vclock.Dot, v.Ring.Partitions())
	for p := range v.Shared(uid).All() {
		horizons[p] = proven[p]
	}
	reply = append(reply, encodeUint64s(boolToUint64(c.cluster.store.Self.FromCopy))...)
	for _, run := range replica.FloorRuns(horizons) {
		reply = append(reply, encodeUint64s(uint64(run.Count), run.Floor.Stamp)...)
	}
	return reply
}

// decodeHorizons decodes the output of appendHorizons. It returns no runs if b is empty.
func decodeHorizons(b []byte) (runs []replica.FloorRun, fromCopy bool) {
	fromCopy = uint64At(b, 0) != 0
	for b = b[min(len(b), 8):]; len(b) >= 16 && len(runs) < replica.MaxFloors; b = b[16:] {
		count := uint32(min(uint64At(b, 0), replica.MaxFloors))
		runs = append(runs, replica.FloorRun{Count: count, Floor: vclock.Dot{Stamp: uint64At(b, 1)}})
	}
	return runs, fromCopy
}

// needsGCHorizonsFrom reports whether a member's horizons have not been compared since this node started.
func (c *clockMonitor) needsGCHorizonsFrom(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.mu.horizonsCompared[id]
}

// readingsWithUncheckedHorizons returns the clock readings that detectStaleDirFromHorizons has not processed yet, keyed by node ID.
func (c *clockMonitor) readingsWithUncheckedHorizons() (waiting map[string]clockReading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, r := range c.mu.readings {
		if r.horizons != nil && !c.mu.horizonsCompared[id] {
			if waiting == nil {
				waiting = map[string]clockReading{}
			}
			waiting[id] = r
		}
	}
	return waiting
}

// detectStaleDirFromHorizons checks the horizons reported by other members against this node's closed timestamps. Horizons
// from a newer epoch are deferred until that epoch is installed, because this node may no longer own the
// partitions.
func (c *clockMonitor) detectStaleDirFromHorizons() {
	for id, r := range c.readingsWithUncheckedHorizons() {
		v := c.cluster.View()
		i := v.Ring.Index(id)
		if i < 0 || r.epoch > v.Number {
			continue
		}
		if why := c.staleDirReason(v, v.Nodes[i].UID, &r); why != "" {
			if err := c.cluster.store.Damage.MarkStaleDirectory(why); err != nil {
				// Marking the directory as stale failed. Retry with the member's next reading.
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
	partitions := v.Shared(uid).Intersect(unchanged).Without(c.cluster.store.Damage.IncompletePartitions())
	switch {
	case c.cluster.store.Horizons.AnyAboveClosedTimestamp(partitions, replica.Floors(r.horizons, v.Ring.Partitions())):
		return "another owner's horizon is above what this node has promised"
	case c.cluster.store.Self.FromCopy && !r.fromCopy && !c.cluster.IsDirectoryTrusted() && partitions.Len() > 0 && v.Ring.Replicated():
		return "it is a backup, and another owner has gone on since"
	}
	return ""
}

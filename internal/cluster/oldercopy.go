package cluster

import (
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Every owner closes a partition up to a stamp before any of them records it as its horizon. So a node that meets
// a horizon above its own closed timestamp runs on an older copy of its directory, and may hold values that
// the others have deleted and purged (rule: older-copy). Each start asks every voter for its
// horizons once, along with its time, and no reading makes the node Trusted before they are compared.

// A backup may be so young that no horizon has passed it. But it knows that it is one, and takes
// itself for older if a member has gone on without it. If all say that they are backups, the whole
// cluster has been put back.

// appendHorizons adds to a reply whether this node runs on a backup, and the horizons of the
// partitions that it shares with the member uid, as pairs of a number of partitions and their stamp.
func (c *clockMonitor) appendHorizons(reply []byte, uid uint64) []byte {
	v := c.cluster.View()
	if v.Node(uid) == nil {
		return reply
	}
	// A copy that was found out has forgotten its horizons, but they still expose an older one.
	proven := c.cluster.store.Horizons.Proven()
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

// decodeHorizons is the reverse. It gives no runs if b is empty.
func decodeHorizons(b []byte) (runs []replica.FloorRun, fromCopy bool) {
	fromCopy = uint64At(b, 0) != 0
	for b = b[min(len(b), 8):]; len(b) >= 16 && len(runs) < replica.MaxFloors; b = b[16:] {
		runs = append(runs, replica.FloorRun{Count: uint32(min(uint64At(b, 0), replica.MaxFloors)), Floor: vclock.Dot{Stamp: uint64At(b, 1)}})
	}
	return runs, fromCopy
}

// wantsHorizons reports whether this start has yet to compare the horizons of a member.
func (c *clockMonitor) wantsHorizons(id string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.mu.horizonsCompared[id]
}

// uncomparedReadings gives the readings whose horizons wait for compareHorizons, by node ID.
func (c *clockMonitor) uncomparedReadings() (waiting map[string]clockReading) {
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

// compareHorizons holds the horizons that members have told against this node's closed timestamps. Those of
// a newer epoch wait until it is in force here: this node may have given the partitions up.
func (c *clockMonitor) compareHorizons() {
	for id, r := range c.uncomparedReadings() {
		v := c.cluster.View()
		i := v.Ring.Index(id)
		if i < 0 || r.epoch > v.Number {
			continue
		}
		if why := c.staleDirReason(v, v.Nodes[i].UID, &r); why != "" && c.cluster.store.Damage.MarkOlderCopy(why) != nil {
			c.dropReading(id) // the next reading tries again
			continue
		}
		c.mu.Lock()
		c.mu.horizonsCompared[id] = true
		c.mu.Unlock()
	}
}

// staleDirReason tells how a reading of the member uid shows that this directory is an older copy, or "".
func (c *clockMonitor) staleDirReason(v *View, uid uint64, r *clockReading) string {
	unchanged := v.Ring.Select(func(p int) bool { return v.Ring.Changed(p) <= r.epoch })
	partitions := v.Shared(uid).Intersect(unchanged).Without(c.cluster.store.Damage.Incomplete())
	switch {
	case c.cluster.store.Horizons.AboveClosed(partitions, replica.Floors(r.horizons, v.Ring.Partitions())):
		return "another owner's horizon is above what this node has promised"
	case c.cluster.store.Self.FromCopy && !r.fromCopy && !c.cluster.Trusted() && partitions.Len() > 0 && v.Ring.Replicated():
		return "it is a backup, and another owner has gone on since"
	}
	return ""
}

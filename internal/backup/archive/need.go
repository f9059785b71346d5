package archive

import (
	"slices"
	"time"
)

// A base is renewed when reading what a new one would spare costs more than reading the base and slackBytes. Each
// upload costs its size, and requestBytes for its requests.
const slackBytes, requestBytes = 8 << 20, 64 << 10

// A Need is what an owner has to know of a partition's newest base.
type Need struct {
	// Based says that there is one that tails can be joined with, and Horizon is its horizon.
	Based   bool
	Horizon uint64
	// Uploaded says that some owner has read the partition, and it is not just the state that the cluster began with.
	Uploaded bool
	// Term is the epoch since which the partition has its newest owners. No upload of an earlier one counts for them.
	Term uint64
	// Recovering says that no base would count before a forced recovery has ended.
	Recovering bool
	// Outdated says that a new base is due, since the old one is outweighed, old, or sealed with a former key.
	Outdated bool
	// Stale says that one will be due when the horizon has risen.
	Stale bool
	// Suspect says that the base and its tails may not add up to what the owners hold, so that a new one is due at
	// any horizon: version 0.4.0 has written since, or it is the outcome of a partial restore.
	Suspect bool
}

// Needs gives a function that tells the Need of a partition, at an owner with that horizon.
func (c *Catalog) Needs(h *History, now int64, keep time.Duration) func(p int, horizon uint64) Need {
	type question struct {
		*partitionClass
		horizon uint64
	}
	answers := map[question]Need{}
	return func(p int, horizon uint64) Need {
		q := question{h.classOf[p], horizon}
		if _, known := answers[q]; !known {
			answers[q] = q.backupStatus(horizon, now-keep.Milliseconds(), c.remote.keys[0])
		}
		return answers[q]
	}
}

func (c *partitionClass) backupStatus(horizon uint64, keepFrom int64, newest key) Need {
	if len(c.intervals) == 0 {
		return Need{}
	}
	last := c.intervals[len(c.intervals)-1]
	n := Need{Term: last.first}
	if len(c.bases) == 0 {
		return n
	}
	b := &c.bases[len(c.bases)-1]
	n.Horizon = b.horizon
	n.Uploaded = b.upload != nil
	n.Recovering = last.forced
	n.Based = !slices.ContainsFunc(c.intervals, func(t ownershipInterval) bool { return t.invalidatesBase(b) })

	if b.upload == nil {
		n.Suspect = c.history.holesUntil > 0 || c.history.Origin.Partial
	} else {
		n.Suspect = b.upload.From <= c.history.holesUntil
	}

	// Sizes are scaled to a node's share of the partitions, which is what a tail has.
	r := c.history.Epoch.Ring
	token, _ := r.Range(c.partition)
	p := c.planFromBase(b, token, never)
	owners := 0
	for _, m := range c.history.Epoch.Members {
		if m.Weight > 0 {
			owners++
		}
	}
	share := int64(r.Partitions() * len(r.Owners(0)) / max(owners, 1))
	var cost, spared int64
	if p.base != nil {
		cost = p.base.Bytes * share / p.base.partitionCount()
	}
	rekey := p.base != nil && p.base.key.id != newest.id
	for _, s := range p.sources {
		if s.Highest <= horizon {
			spared += s.Bytes + requestBytes
		}
	}
	// Tails stay while a base's horizon has not passed them, with their deleted values and their need of a key.
	pins := slices.ContainsFunc(c.history.Tails, func(u *Upload) bool { return u.Through >= Millis(b.horizon) && (u.Bytes > 0 || u.key.id != newest.id) })
	n.Stale = p.ended < keepFrom && (len(p.sources) > 0 || pins || rekey || (b.upload == nil && c.history.parent != nil))
	n.Outdated = (horizon > b.horizon && (spared > cost+slackBytes || n.Stale)) || (n.Stale && rekey)
	return n
}

// Counting are the owners of partition p whose newest tails count for its newest base.
func (h *History) Counting(p int) []uint64 {
	bases := h.classOf[p].bases
	if len(bases) == 0 {
		return nil
	}
	return bases[len(bases)-1].countingOwners
}

// partitionCount is how many a base has, and at least 1.
func (h *Header) partitionCount() (n int64) {
	for _, x := range h.Extents {
		n += int64(x.Last - x.First + 1)
	}
	return max(n, 1)
}

package archive

import (
	"slices"
	"time"
)

// A base is renewed when the uploads that a new base would replace cost more to read than the base plus slackBytes.
// The cost of an upload is its size plus requestBytes.
const (
	slackBytes   = 8 << 20
	requestBytes = 64 << 10
)

// A BackupStatus describes a partition's newest base backup. An owner uses it to decide what to upload.
type BackupStatus struct {
	// HasBase is set if there is a base on which tails can be replayed. Horizon is the base's horizon.
	HasBase bool
	Horizon uint64
	// Uploaded is set if an owner has uploaded the base. It is false if the base is only the cluster's initial
	// state.
	Uploaded bool
	// OwnersSinceEpoch is the epoch in which the partition got its current owners. Their uploads from earlier
	// epochs do not add coverage.
	OwnersSinceEpoch uint64
	// Recovering is set during a forced recovery. A base made before the recovery ends would be unusable.
	Recovering bool
	// Outdated is set if a new base is due, because the current base is smaller than its tails, too old, or
	// encrypted with a former key.
	Outdated bool
	// Stale is set if the base is so old that a new base will be due once the horizon advances.
	Stale bool
	// Suspect is set if the base and its tails may differ from the owners' data, so that a new base is due whatever
	// the horizon. This happens after a partial restore, or if version 0.4.0 has written tails since the base.
	Suspect bool
}

// BackupStatusFunc returns a memoizing function that computes the BackupStatus of partition p for an owner with the
// given horizon.
func (c *Catalog) BackupStatusFunc(h *History, now int64, keep time.Duration) func(p int, horizon uint64) BackupStatus {
	type question struct {
		*partitionClass
		horizon uint64
	}
	answers := map[question]BackupStatus{}
	return func(p int, horizon uint64) BackupStatus {
		q := question{h.classOf[p], horizon}
		if _, known := answers[q]; !known {
			answers[q] = q.backupStatus(horizon, now-keep.Milliseconds(), c.remote.keys[0])
		}
		return answers[q]
	}
}

func (c *partitionClass) backupStatus(horizon uint64, keepFrom int64, newest encryptionKey) BackupStatus {
	if len(c.intervals) == 0 {
		return BackupStatus{}
	}
	last := c.intervals[len(c.intervals)-1]
	n := BackupStatus{OwnersSinceEpoch: last.first}
	if len(c.bases) == 0 {
		return n
	}
	b := &c.bases[len(c.bases)-1]
	n.Horizon = b.horizon
	n.Uploaded = b.upload != nil
	n.Recovering = last.forced
	n.HasBase = !slices.ContainsFunc(c.intervals, func(t ownershipInterval) bool { return t.invalidatesBase(b) })

	if b.upload == nil {
		n.Suspect = c.history.holesUntil > 0 || c.history.Origin.Partial
	} else {
		n.Suspect = b.upload.From <= c.history.holesUntil
	}

	// A tail contains all of a node's partitions, so scale the base's size to that number of partitions.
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
	// Tails cannot be pruned until a base's horizon passes them. Until then they retain deleted values and may
	// require an old encryption key.
	pins := slices.ContainsFunc(c.history.Tails, func(u *Upload) bool {
		return u.Through >= Millis(b.horizon) && (u.Bytes > 0 || u.key.id != newest.id)
	})
	n.Stale = p.ended < keepFrom && (len(p.sources) > 0 || pins || rekey || (b.upload == nil && c.history.parent != nil))
	n.Outdated = (horizon > b.horizon && (spared > cost+slackBytes || n.Stale)) || (n.Stale && rekey)
	return n
}

// CountingOwners returns the UIDs of the owners of partition p whose data is fully archived, from the newest base
// up to their newest tail. Only these owners count towards the read quorum that covers new times.
func (h *History) CountingOwners(p int) []uint64 {
	bases := h.classOf[p].bases
	if len(bases) == 0 {
		return nil
	}
	return bases[len(bases)-1].caughtUpOwners
}

// partitionCount returns the number of partitions in a base, but at least 1.
func (h *Header) partitionCount() (n int64) {
	for _, x := range h.Extents {
		n += int64(x.Last - x.First + 1)
	}
	return max(n, 1)
}

package archive

import (
	"slices"
	"time"
)

// A new base backup is due when the log segments and incremental backups that it would replace cost more to read
// than the base itself, plus slackBytes. The cost of reading an upload is its size plus requestBytes.
const (
	slackBytes   = 8 << 20
	requestBytes = 64 << 10
)

// A BackupStatus describes a partition's newest base backup. An owner uses it to decide what to upload.
type BackupStatus struct {
	// HasBase is set if there is a base backup on which log segments can be replayed.
	HasBase bool
	// Horizon is the timestamp up to which the base backup contains every write.
	Horizon uint64
	// Uploaded is set if the base backup is a real upload. A new cluster has none yet, and its log is replayed on
	// the state in which the cluster started.
	Uploaded bool
	// OwnersSinceEpoch is the membership epoch in which the partition got its current owners. An owner's uploads
	// extend the restorable time range only once it has learned of this epoch.
	OwnersSinceEpoch uint64
	// Recovering is set while the cluster recovers from the forced removal of an owner. A base backup taken before
	// the recovery ends would be unusable.
	Recovering bool
	// Outdated is set if a new base backup is due, because the current base is too old, is encrypted with a former
	// key, or is smaller than the log to replay on top of it.
	Outdated bool
	// Stale is set if the base backup is older than the retention period, and should be replaced as soon as the
	// partition's tombstone GC horizon advances.
	Stale bool
	// Suspect is set if the archive may differ from the live data, so that a new base backup is due immediately.
	// The cause is a partial restore, or uploads by version 0.4.0, which could omit writes.
	Suspect bool
}

// BackupStatusFunc returns a memoizing function that computes the BackupStatus of partition p for an owner with the
// given tombstone GC horizon.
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

func (c *partitionClass) backupStatus(horizon uint64, keepFrom int64, currentKey encryptionKey) BackupStatus {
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
	n.HasBase = !slices.ContainsFunc(c.intervals, func(t ownershipInterval) bool { return t.invalidatesBaseBackup(b) })

	if b.upload == nil {
		n.Suspect = c.history.legacyLogEnd > 0 || c.history.Origin.Partial
	} else {
		n.Suspect = b.upload.From <= c.history.legacyLogEnd
	}

	// A log segment contains writes to all of a node's partitions. To compare sizes, scale the base backup to the
	// same number of partitions.
	r := c.history.Epoch.Ring
	token, _ := r.Range(c.partition)
	p := c.planReadFromBaseBackup(b, token, never)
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
	rekey := p.base != nil && p.base.key.id != currentKey.id
	for _, s := range p.sources {
		if s.Highest <= horizon {
			spared += s.Bytes + requestBytes
		}
	}
	// Check whether the archive holds log segments that only a newer base backup would allow it to prune. Such
	// segments may contain values that were since deleted, or need an old encryption key. Both are reasons to take
	// a new base backup.
	pins := slices.ContainsFunc(c.history.LogSegments, func(u *Upload) bool {
		return u.Through >= StampMillis(b.horizon) && (u.Bytes > 0 || u.key.id != currentKey.id)
	})
	n.Stale = p.ended < keepFrom && (len(p.sources) > 0 || pins || rekey || (b.upload == nil && c.history.parent != nil))
	n.Outdated = (horizon > b.horizon && (spared > cost+slackBytes || n.Stale)) || (n.Stale && rekey)
	return n
}

// CaughtUpOwners returns the UIDs of the owners of partition p whose data is archived without a gap since the
// newest base backup. A new time becomes restorable when a read quorum of these owners has uploaded its log that
// far.
func (h *History) CaughtUpOwners(p int) []uint64 {
	bases := h.classOf[p].bases
	if len(bases) == 0 {
		return nil
	}
	return bases[len(bases)-1].caughtUpOwners
}

// partitionCount returns the number of partitions in a base backup, but at least 1.
func (h *Header) partitionCount() (n int64) {
	for _, x := range h.Extents {
		n += int64(x.Last - x.First + 1)
	}
	return max(n, 1)
}

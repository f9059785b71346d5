package archive

import (
	"slices"
	"time"
)

// A new base backup is due once replaying the log would cost more than reading a base backup, by a margin of
// slackBytes. Costs are measured in bytes. Each upload to replay costs its size, plus requestBytes for the overhead
// of fetching it.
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
	// Uploaded is set if the base backup is stored in the bucket. Until a cluster's first backup, the cluster's
	// initial state serves as the base, and Uploaded is false.
	Uploaded bool
	// OwnersSinceEpoch is the membership epoch in which the partition got its current owners. A node that is still
	// in an earlier epoch should not back up the partition. Its backup would be useless for restoring any time
	// after the owners changed.
	OwnersSinceEpoch uint64
	// Recovering is set while the cluster recovers from the forced removal of an owner. A base backup taken before
	// the recovery ends would be unusable.
	Recovering bool
	// Outdated is set if a new base backup is due, because the current base is too old, is encrypted with a former
	// key, or is smaller than the log to replay on top of it.
	Outdated bool
	// Stale is set if the base backup is older than the retention period and should be replaced. The replacement is
	// due once the partition's tombstone GC horizon has passed Horizon, or at once if the encryption key has
	// changed.
	Stale bool
	// Suspect is set if the archive may differ from the live data, so that a new base backup is due immediately.
	// The cause is a partial restore, or uploads by version 0.4.0, which could omit writes.
	Suspect bool
	// OwnersWithCompleteLog lists the UIDs of the owners that have archived all their writes since the partition's
	// last change of ownership. That alone is not enough for a restore, which also needs the writes from before the
	// change.
	OwnersWithCompleteLog []uint64
}

// NewBackupStatusLookup returns a memoizing function that computes the BackupStatus of partition p for an owner with the
// given tombstone GC horizon.
func (c *Catalog) NewBackupStatusLookup(h *History, now int64, keep time.Duration) func(p int, horizon uint64) BackupStatus {
	type backupStatusCacheKey struct {
		*partitionSetCoverage
		horizon uint64
	}
	answers := map[backupStatusCacheKey]BackupStatus{}
	return func(p int, horizon uint64) BackupStatus {
		q := backupStatusCacheKey{h.classOf[p], horizon}
		if _, known := answers[q]; !known {
			answers[q] = q.backupStatus(horizon, now-keep.Milliseconds(), c.remote.keys[0])
		}
		return answers[q]
	}
}

func (c *partitionSetCoverage) backupStatus(horizon uint64, keepFrom int64, currentKey encryptionKey) BackupStatus {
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
	n.OwnersWithCompleteLog = c.ownersWithCompleteLog(b)

	if b.upload == nil {
		n.Suspect = c.history.legacyLogEnd > 0 || c.history.Origin.Partial
	} else {
		n.Suspect = b.upload.From <= c.history.legacyLogEnd
	}

	// Compare the size of the log with the size of the base backup. A log segment covers all of a node's
	// partitions, whereas the backup may cover only a few, so scale the backup's size to a whole node.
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
	// Check whether this base backup keeps unwanted log segments in the archive. The segments that follow it cannot
	// be pruned until it is replaced. They may hold values that have since been deleted, or use an old encryption
	// key.
	pins := slices.ContainsFunc(c.history.LogSegments, func(u *Upload) bool {
		return u.Through >= TimestampToMillis(b.horizon) && (u.Bytes > 0 || u.key.id != currentKey.id)
	})
	n.Stale = p.ended < keepFrom && (len(p.sources) > 0 || pins || rekey || (b.upload == nil && c.history.parent != nil))
	n.Outdated = (horizon > b.horizon && (spared > cost+slackBytes || n.Stale)) || (n.Stale && rekey)
	return n
}

// OwnersArchivedWithoutGaps returns the UIDs of the partition's owners whose data is archived without a gap since the
// newest base backup. The partition can be restored to a time T once a read quorum of them has uploaded logs up to
// T.
func (h *History) OwnersArchivedWithoutGaps(partition int) (nodeUIDs []uint64) {
	bases := h.classOf[partition].bases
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

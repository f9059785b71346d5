package archive

import (
	"slices"

	"example.com/kvstore/internal/store"
)

// A readPlan lists the uploads to read for a range of tokens that ends at hi.
type readPlan struct {
	hi      uint64
	base    *Upload // nil if the range starts from an empty state
	horizon uint64
	ended   int64
	sources []uploadToReplay
}

// An uploadToReplay is a log segment or incremental backup that a restore reads. The restore ignores the records that
// were logged later than the cutoff field.
type uploadToReplay struct {
	*Upload
	cutoff int64
}

func (v *PointInTimeView) planRead(token uint64) readPlan {
	if v.salvage != nil {
		return v.salvage.planRead(v.catalog, token, v.Reached, v.At)
	}
	c := v.history.classOf[v.history.Epoch.Ring.Partition(token)]
	basedBy := v.At
	if v.usesEarliestBase {
		basedBy = v.Reached
	}
	return c.planReadFromBaseBackup(c.chooseBaseBackup(v.Reached, basedBy), token, v.At)
}

// chooseBaseBackup returns the base backup from which to start a restore to restoreTime. The restore must include
// every write acknowledged up to the time completeUntil. The caller must ensure that this time is restorable.
//
// It picks the newest backup that meets either condition:
//   - The backup and the log together can restore some time in [completeUntil, restoreTime].
//   - The backup finished in (completeUntil, restoreTime], and baseBackupsToSkip does not list it. Such a
//     backup may hold writes that the log lacks, for example if an upload buffer overflowed just before shutdown.
func (c *partitionSetCoverage) chooseBaseBackup(completeUntil, restoreTime int64) *baseBackup {
	incomplete := c.baseBackupsToSkip(completeUntil, restoreTime)
	i := len(c.bases) - 1
	for ; c.bases[i].covered.latestUpTo(restoreTime) < completeUntil; i-- {
		if b := &c.bases[i]; b.upload != nil && completeUntil < b.ended && b.ended <= restoreTime && !slices.Contains(incomplete, b.upload) {
			break
		}
	}
	return &c.bases[i]
}

// baseBackupsToSkip returns the base backups that a restore must skip. Starting from one of them could lose a
// write that was acknowledged at or before the time completeUntil, even after the log is replayed.
//
// That is possible because a base backup holds the data of just one replica. A write that the replica missed may be
// archived only in another replica's older backup (TestANewerBaseThatCoversNothingHidesNoWriteOfAnOlderOne).
func (c *partitionSetCoverage) baseBackupsToSkip(completeUntil, restoreTime int64) (found []*Upload) {
	for _, b := range slices.Backward(c.bases) {
		switch {
		case b.upload == nil:
		case b.covered.latestUpTo(restoreTime) >= max(completeUntil, 1):
			return found
		case TimestampToMillis(b.horizon) < completeUntil && !b.complete.contains(completeUntil):
			found = append(found, b.upload)
		}
	}
	return nil
}

func (c *partitionSetCoverage) planReadFromBaseBackup(b *baseBackup, token uint64, restoreTime int64) readPlan {
	p := readPlan{hi: store.LastToken, base: b.upload, horizon: b.horizon, ended: b.ended}
	if b.upload == nil && c.history.parent != nil {
		p = (&PointInTimeView{At: c.history.Origin.At, Reached: c.history.Origin.Reached, history: c.history.parent}).planRead(token)
	}
	_, hi := c.history.Epoch.Ring.Range(c.history.Epoch.Ring.Partition(token))
	p.hi = min(p.hi, hi)
	p.sources = append(p.sources, c.uploadsToReplay(b, restoreTime)...)
	return p
}

// uploadsToReplay returns the log segments and incremental backups to replay on top of the base backup b, up to the
// given time. It includes the uploads of all owners, not just a quorum, because any of them may have writes made at
// a lower consistency level.
func (c *partitionSetCoverage) uploadsToReplay(b *baseBackup, restoreTime int64) (found []uploadToReplay) {
	holders := map[uint64]bool{}
	for _, t := range c.intervals {
		for _, i := range t.epoch.Holders(c.partition) {
			holders[t.epoch.Members[i].UID] = true
		}
		if t.forced && t.next <= b.epoch {
			// An owner was removed by force before the base backup was taken, so the cluster may have lost writes
			// and carried on without them. Ignore the nodes that held the partition only before that removal.
			// Replaying their logs would restore writes that the cluster no longer had.
			clear(holders)
		}
	}
	for _, u := range slices.Concat(c.history.LogSegments, c.incrementals) {
		if holders[u.UID] && u.mayHaveRecordsNewerThan(b.horizon, restoreTime) {
			found = append(found, uploadToReplay{u, restoreTime})
		}
	}
	return found
}

// mayHaveRecordsNewerThan reports whether the upload may contain records whose timestamps exceed horizon. It
// ignores records logged after the given restore time.
func (u *Upload) mayHaveRecordsNewerThan(horizon uint64, restoreTime int64) bool {
	return u.Highest > horizon && u.From <= restoreTime && (u.Kind == LogSegment || u.Through <= restoreTime)
}

package archiver

import (
	"sync/atomic"

	"example.com/kvstore/internal/store"
	"example.com/kvstore/ring"
)

// When the upload buffer overflows, the node's archived log gets a gap. An incremental backup fills the gap by
// uploading the records written since the gap began. Meanwhile the store retains all tombstones from a position
// called the pin, so that the backup includes deletes (rule: archive-hold).
//
// The pin advances only if all partitions are backed up before the next overflow. With frequent write bursts,
// backups that always started at the pin would never catch up. So this file tracks progress per partition. Once a
// partition's gap is filled, its next backup starts at the next gap. The partitions that are furthest behind go
// first.

// A logUploadProgress records how far one stream of log segments has been uploaded. If the stream breaks off, an
// incremental backup can start from that point.
type logUploadProgress struct {
	stream uint64
	point  atomic.Pointer[store.ArchivePosition] // nil until a point is recorded
}

// A gapFillingBackup describes a partition's latest incremental backup that filled a gap in the archived log.
type gapFillingBackup struct {
	from    *store.ArchivePosition
	into    *logUploadProgress
	through int64 // when the backup finished
}

// A gapFillTracker remembers, for each partition, the latest incremental backup that filled a gap in the archived
// log. Its entries are valid only while the store retains tombstones from the same position, pin.
type gapFillTracker struct {
	pin         *store.ArchivePosition
	byPartition map[int]gapFillingBackup
}

// recordBackup records an incremental backup of the given partitions. pin is the position since which the store
// retains tombstones for the archive. If pin has changed since the last call, all earlier backups are forgotten.
func (bs *gapFillTracker) recordBackup(pin *store.ArchivePosition, partitions ring.Set, b gapFillingBackup) {
	if bs.pin != pin {
		bs.pin = pin
		bs.byPartition = map[int]gapFillingBackup{}
	}
	for p := range partitions.All() {
		bs.byPartition[p] = b
	}
}

// nextBackupStart returns the point from which the next incremental backup of partition p must start.
func (bs *gapFillTracker) nextBackupStart(s *auditSnapshot, p int) *store.ArchivePosition {
	b, isBridged := bs.byPartition[p]
	if !isBridged || bs.pin != s.gap {
		return s.gap
	}
	end := b.into.point.Load()
	if end == nil || end.Stream == s.history.LastLogSegment(s.self).Stream {
		return b.from
	}
	if !s.isLogArchivedThrough(end.Stream, max(end.Through, b.through)) {
		// The archived log broke off again before the previous backup had finished. Writes made during that backup
		// may be in neither the backup nor the log, so repeat the backup from the same position.
		return b.from
	}
	return end
}

// oldestGap returns the earliest unfilled gap in the archived log of the given partitions, and the partitions that
// have this gap. gap is nil if the set is empty.
func (bs *gapFillTracker) oldestGap(s *auditSnapshot, partitions ring.Set) (gap *store.ArchivePosition, behind ring.Set) {
	behind = s.Ring.NewSet()
	for p := range partitions.All() {
		own := bs.nextBackupStart(s, p)
		if gap == nil || own.Through < gap.Through {
			gap = own
			behind = s.Ring.NewSet()
		}
		if own == gap {
			behind.Add(p)
		}
	}
	return gap, behind
}

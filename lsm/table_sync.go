package lsm

import (
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/lsm/vfs"
)

// A table's writer can outrun a slow volume, and a WAL sync then waits behind most of the table. Once the sync of a table has
// been slow, writers therefore sync their tables in pieces, until those syncs are fast again.

const (
	// minPieceTime is the shortest time that the sync of a piece aims for.
	minPieceTime = 25 * time.Millisecond
	// slowSyncFactor is how many times that target a sync must take before tables are synced in pieces.
	slowSyncFactor = 4
	// minPieceBytes and maxPieceBytes bound a piece. Beyond the latter, tables are synced only at their end again.
	minPieceBytes = shortTransferBytes
	maxPieceBytes = 64 << 20
	// walSyncPeriod is the time for which the fastest WAL sync is remembered, at least.
	walSyncPeriod = 2 * time.Second
)

// A tableSyncPacer limits the bytes of tables that wait for the volume while callers wait for WAL syncs.
type tableSyncPacer struct {
	// pieceBytes is how much a writer may leave unsynced, or 0 if there is no limit.
	pieceBytes atomic.Int64
	walSyncs   pace.RecentMinimum
}

// A tableSync is one sync of a table's file.
type tableSync struct {
	bytes int64
	took  time.Duration
}

// nextPieceBytes returns the size of a piece after the sync s, or 0 for no limit.
func nextPieceBytes(piece int64, s tableSync, fastestWALSync time.Duration) int64 {
	// Each piece also pays the latency of a sync, so shorter pieces would cost most of the volume's throughput.
	target := max(minPieceTime, 2*fastestWALSync)
	switch {
	case piece == 0 && s.took < slowSyncFactor*target:
		return 0
	case s.bytes < piece/2:
		// The short end of a table says nothing about whole pieces.
		return piece
	case s.took > target:
		return max(int64(float64(s.bytes)*float64(target)/float64(s.took)), piece/2, minPieceBytes)
	case piece > maxPieceBytes:
		return 0
	}
	return piece + piece/4
}

// A pacedTableFile is a table's file as a flush or a compaction writes it.
type pacedTableFile struct {
	vfs.File
	t        *Tree
	unsynced int64
}

func (f *pacedTableFile) WriteAt(p []byte, off int64) (int, error) {
	// Sync before the write, so that the end of a table needs only its final sync.
	if piece := f.t.pacing.tableSyncs.pieceBytes.Load(); piece > 0 && f.unsynced >= piece && f.areCallersWaiting() {
		if err := f.measure(f.File.SyncData); err != nil {
			return 0, err
		}
	}
	n, err := f.File.WriteAt(p, off)
	f.unsynced += int64(n)
	return n, err
}

func (f *pacedTableFile) Sync() error { return f.measure(f.File.Sync) }

func (f *pacedTableFile) areCallersWaiting() bool {
	return f.t.pacing.tableSyncs.walSyncs.HasSampleSince(f.t.timeSinceOpen() - walSyncPeriod)
}

// measure calls sync, and adapts the size of a piece to its duration.
func (f *pacedTableFile) measure(sync func() error) error {
	began := f.t.timeSinceOpen()
	if err := sync(); err != nil {
		return err
	}
	s := tableSync{bytes: f.unsynced, took: f.t.timeSinceOpen() - began}
	f.unsynced = 0
	if f.areCallersWaiting() {
		p := &f.t.pacing.tableSyncs
		p.pieceBytes.Store(nextPieceBytes(p.pieceBytes.Load(), s, p.walSyncs.Lowest()))
	}
	return nil
}

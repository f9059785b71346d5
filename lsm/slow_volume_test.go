package lsm

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
)

func TestNextPieceBytes(t *testing.T) {
	const ms, mib = time.Millisecond, 1 << 20
	for _, test := range []struct {
		name                                string
		piece, bytes                        int64
		took, fastestWALSync, journalCommit time.Duration
		want                                int64
	}{
		{"a fast volume", 0, 64 * mib, 99 * ms, ms, 0, 0},
		{"a long queue", 0, 64 * mib, 400 * ms, ms, 0, 4 * mib},
		{"a volume on which each sync is slow", 0, 64 * mib, 400 * ms, 100 * ms, 0, 0},
		{"a slow piece", 8 * mib, 8 * mib, 30 * ms, ms, 0, 7 * mib},
		{"a hiccup", 8 * mib, 8 * mib, time.Second, ms, 0, 7 * mib},
		{"the smallest piece", minPieceBytes, minPieceBytes, time.Second, ms, 0, minPieceBytes},
		{"a table on a hard disk", 0, 2 * mib, 300 * ms, 10 * ms, 20 * ms, 0},
		{"a long queue on a hard disk", 0, 40 * mib, 400 * ms, 10 * ms, 20 * ms, 8 * mib},
		{"a fast piece on a hard disk", 4 * mib, 4 * mib, 60 * ms, 10 * ms, 20 * ms, 5 * mib},
		{"a limited volume with a high latency", 0, 5 * mib, 400 * ms, 40 * ms, 0, mib},
		{"a WAL that is slower than the manifest", 0, 5 * mib, 400 * ms, 40 * ms, -30 * ms, mib},
		{"a volume that was busy during Open", 0, 32 * mib, 800 * ms, ms, 300 * ms, mib},
		{"the end of a table", 4 * mib, mib, time.Second, ms, 0, 4 * mib},
		{"a fast piece", 4 * mib, 4 * mib, 10 * ms, ms, 0, 5 * mib},
		{"a volume that has recovered", 65 * mib, 65 * mib, 10 * ms, ms, 0, 0},
	} {
		got := nextPieceBytes(test.piece, test.bytes, test.took, test.fastestWALSync, test.journalCommit)
		require.InDelta(t, test.want, got, 1, test.name)
	}
}

// A serialDisk completes one sync after another, at 150 MB a second.
type serialDisk struct {
	vfs.FS
	// access is the fixed cost of every sync. A file that has grown also pays for a commit of the journal.
	access, journal time.Duration

	mu     sync.Mutex
	freeAt time.Time
}

func (d *serialDisk) Create(name string) (vfs.File, error) { return d.wrap(d.FS.Create(name)) }

func (d *serialDisk) OpenReadWrite(name string) (vfs.File, error) {
	return d.wrap(d.FS.OpenReadWrite(name))
}

func (d *serialDisk) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &serialFile{File: f, disk: d}, nil
}

// enqueue adds work of the given duration, and returns the time until it is complete.
func (d *serialDisk) enqueue(work time.Duration) time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	wait := max(time.Until(d.freeAt), 0) + work
	d.freeAt = time.Now().Add(wait)
	return wait
}

type serialFile struct {
	vfs.File
	disk                 *serialDisk
	unsynced, syncedSize atomic.Int64
}

func (f *serialFile) WriteAt(p []byte, off int64) (int, error) {
	f.unsynced.Add(int64(len(p)))
	return f.File.WriteAt(p, off)
}

func (f *serialFile) SyncData() error { return f.Sync() }

func (f *serialFile) Sync() error {
	size, err := f.Size()
	if err != nil {
		return err
	}
	work := f.disk.access + time.Duration(f.unsynced.Swap(0))*time.Second/150e6
	if f.syncedSize.Swap(size) != size {
		work += f.disk.journal
	}
	time.Sleep(f.disk.enqueue(work))
	return f.File.Sync()
}

func TestPiecesDoNotSlowDownALoadIfJournalCommitsAreSlow(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		disk := &serialDisk{access: time.Millisecond, journal: 50 * time.Millisecond}
		whole := timeLoad(t, disk, false)
		inPieces := timeLoad(t, disk, true)
		t.Logf("%v with whole tables, %v in pieces", whole, inPieces)
		require.Less(t, inPieces, whole*4/3)
	})
}

// timeLoad returns how long it takes to load and flush 48 MB in a new tree.
func timeLoad(t *testing.T, disk *serialDisk, inPieces bool) time.Duration {
	const workers, batches, valueBytes = 8, 12, 500_000
	disk.FS = vfs.NewMem(1)
	tree := open(t, &Options{FS: disk, MemtableBytes: 16 << 20, Slices: 2, Random: salts()})
	if !inPieces {
		// No sync can change a piece that is more than twice as large as any table.
		tree.pacer.tableSyncs.pieceBytes.Store(4 * maxTableBytes)
	}
	began := time.Now()
	var load sync.WaitGroup
	for w := range workers {
		load.Go(func() {
			random := rand.NewChaCha8([32]byte{byte(w)})
			value := make([]byte, valueBytes)
			for i := range batches {
				_, _ = random.Read(value)
				assert.NoError(t, tree.Put(key(w*batches+i), value))
			}
		})
	}
	load.Wait()
	require.NoError(t, tree.Flush())
	took := time.Since(began)
	require.NoError(t, tree.Close())
	return took
}

func TestAllowedBulkRate(t *testing.T) {
	const memtableBytes = 10_000
	for _, test := range []struct {
		name                  string
		memtables, compaction float64
		flushRate, want       uint64
	}{
		{"no backlog", -0.5, 0, 1000, 0},
		{"no flush yet", 1, 1, 0, 0},
		{"memtables fill up", 0.5, 0, 1000, 675},
		{"short flushes", 0.5, 1, 60_000, 0},
		{"some compactions are due", 0, 0.75, 1000, 0},
		{"flushes are about to stall", 0, 1, 1000, 100},
	} {
		require.InDelta(t, test.want, allowedBulkRate(test.memtables, test.compaction, test.flushRate, memtableBytes), 1, test.name)
	}
}

func TestBulkRateEndsAfterALoad(t *testing.T) {
	var r bulkRate
	r.set(time.Minute, 1000)
	require.EqualValues(t, 1000, r.at(time.Minute+bulkRateValidFor))
	require.Zero(t, r.at(time.Minute+bulkRateValidFor+1))
}

package lsm

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/lsm/vfs/vfstest"
)

// tableTally counts the tables that are open.
type tableTally struct{ now, most atomic.Int64 }

func (c *tableTally) hook(op vfs.Op) error {
	if !strings.HasSuffix(op.Name, base.TableName(1)[len(base.TableName(1))-4:]) {
		return nil
	}
	switch op.Kind {
	case vfs.OpCreate, vfs.OpOpen:
		n := c.now.Add(1)
		for most := c.most.Load(); n > most && !c.most.CompareAndSwap(most, n); {
			most = c.most.Load()
		}
	case vfs.OpClose:
		c.now.Add(-1)
	}
	return nil
}

// manyTables makes a tree of 320 tables, and gives options that leave them as
// they are.
func manyTables(t *testing.T, fs vfs.FS) (o *Options, keys int) {
	o = small(fs)
	o.Slices, o.MemtableBytes, o.CacheBytes = 32, 4<<20, -1
	o.pick = func([][]compaction.Run, compaction.PickOptions) (compaction.Job, bool) {
		return compaction.Job{}, false
	}
	tree := open(t, o)
	const flushes, each = 10, 400
	for i := range flushes {
		for j := range each {
			require.NoError(t, tree.Put(key(i*each+j), fmt.Appendf(nil, "value %d", i*each+j)))
		}
		require.NoError(t, tree.Flush())
	}
	require.Equal(t, 320, tree.Metrics().Tables)
	require.NoError(t, tree.Close())
	return o, flushes * each
}

// TestMetadataBounds opens, reads, scans and compacts a tree whose indexes and
// filters are 4 times all the memory that it may take, or whose tables are more than
// may be open.
func TestMetadataBounds(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	sweep(t)
	const readers = 4
	before := offheap.AllocatedBytes()
	disk := vfs.NewMem(1)
	o, keys := manyTables(t, disk)
	tree := open(t, o)
	for i := range keys {
		requireGet(t, tree, key(i), fmt.Sprintf("value %d", i))
	}
	all := tree.Metrics()
	require.Equal(t, 320, all.OpenTables)
	require.NoError(t, tree.Close())

	for name, bound := range map[string]func(o *Options){
		"bytes": func(o *Options) { o.MemoryBytes, o.MemtableBytes = 512<<10, 0 },
		"files": func(o *Options) { o.MaxOpenFiles = 30 },
	} {
		t.Run(name, func(t *testing.T) {
			tally := &tableTally{}
			o := *o
			o.FS = vfs.Faulty(disk.CrashSynced(), tally.hook)
			bound(&o)
			tree := open(t, &o)
			if name == "bytes" { // The least budget would hold all filters and indexes of such small tables.
				tree.metadata.limit = all.OutlineBytes + (all.MetadataBytes-all.OutlineBytes)/4
			}
			// A caller closes the files whose grace it has seen end. One that loses its core before that keeps them open,
			// and there can be as many as wait for the grace while each caller has added one.
			const closing = readers * (maxRetired + readers)
			within := func(pinned int64) {
				m := tree.Metrics()
				each := all.MetadataBytes / int64(all.OpenTables)
				require.LessOrEqual(t, tally.most.Load()-pinned-closing, int64(tree.metadata.files))
				require.LessOrEqual(t, m.MetadataBytes, tree.metadata.limit+maxRetired*each)
				if !offheap.TrapsUseAfterFree { // With traps even the smallest filter has a page of its own.
					require.LessOrEqual(t, offheap.AllocatedBytes()-before, m.MemoryBudget+pinned*each)
				}
			}
			require.Zero(t, tally.most.Load(), "tables are opened when they are needed")
			var wg sync.WaitGroup
			for w := range readers {
				wg.Go(func() {
					for i := range 200 {
						k := (i*7 + w*1000) % keys
						if v, ok, err := tree.Get(key(k)); err != nil || !ok || string(v) != fmt.Sprintf("value %d", k) {
							t.Errorf("key %d: %q, %v, %v", k, v, ok, err)
							return
						}
						if _, ok, err := tree.Get([]byte(fmt.Sprint("absent", i))); ok || err != nil {
							t.Error("absent:", ok, err)
							return
						}
					}
				})
			}
			wg.Wait()
			within(readers + maxRetired + 2)
			require.LessOrEqual(t, tally.now.Load()-maxRetired, int64(tree.metadata.files), "once all readers have ended")
			if m := tree.Metrics(); name == "files" {
				require.Greater(t, m.Evicted, uint64(500))
			} else {
				require.Greater(t, m.PageReads, uint64(500))
			}
			n := 0
			for r, err := range tree.Scan(0, math.MaxUint64) {
				require.NoError(t, err)
				require.Contains(t, string(r.Value), "value ")
				n++
			}
			require.Equal(t, keys, n)
			within(320) // a scan is in all runs of all slices at once
			tally.most.Store(0)
			require.NoError(t, tree.Compact(context.Background()))
			within(int64(numCompactors()) * 12)
			for i := 0; i < keys; i += 3 {
				requireGet(t, tree, key(i), fmt.Sprintf("value %d", i))
			}
			require.NoError(t, tree.Close())
			require.Zero(t, tally.now.Load(), "open tables after Close")
		})
	}
	require.Equal(t, before, offheap.AllocatedBytes(), "memory is left after Close")
}

// TestDamagedMetadata requires an error, and neither absence nor a crash, when an
// index or filter is damaged while it is not in memory.
func TestDamagedMetadata(t *testing.T) {
	sweep(t)
	disk := vfs.NewMem(1)
	o, keys := manyTables(t, disk)
	o.MaxOpenFiles = 1
	tree := open(t, o)
	for i := range 100 {
		requireGet(t, tree, key(i), fmt.Sprintf("value %d", i))
	}
	v := tree.acquireVersion(0)
	damaged := map[*tableFile]bool{}
	for f := range v.tables() {
		if f.topIndex.Load() == nil && f.Bytes > 400 && len(damaged) < 20 {
			// Somewhere in the filter, which is before index, properties and footer.
			require.NoError(t, disk.Corrupt(path.Join("db", base.TableName(f.ID)), int64(f.Bytes)-400+int64(len(damaged))*10, 0x10))
			damaged[f] = true
		}
	}
	failed := 0
	for i := 0; i < keys; i += 2 {
		value, ok, err := tree.Get(key(i))
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			failed++
			continue
		}
		require.True(t, ok)
		require.Equal(t, fmt.Sprintf("value %d", i), string(value))
	}
	require.Greater(t, failed, 20)
	tree.releaseVersion(v, 0)
	require.NoError(t, tree.Close())
}

// TestGrace requires that a reader who entered before a moment holds it up, and
// one who entered after two flips does not.
func TestGrace(t *testing.T) {
	g := &rcuState{}
	for range 4 {
		a := g.enter(1)
		moment := g.generation()
		require.False(t, g.hasGracePeriodPassed(moment))
		b := g.enter(2) // in the next phase
		require.False(t, g.hasGracePeriodPassed(moment))
		leaveRCU(a)
		require.True(t, g.hasGracePeriodPassed(moment) || g.generation() < moment+2)
		later := g.generation()
		require.False(t, g.hasGracePeriodPassed(later))
		leaveRCU(b)
		require.True(t, g.hasGracePeriodPassed(moment))
		require.True(t, g.hasGracePeriodPassed(later))
	}
}

// TestGraceUnderLoad frees what readers look at: nobody may see freed memory.
func TestGraceUnderLoad(t *testing.T) {
	type thing struct{ freed atomic.Bool }
	g := &rcuState{}
	var now atomic.Pointer[thing]
	now.Store(&thing{})
	var wg sync.WaitGroup
	var stop atomic.Bool
	var reads atomic.Int64
	for r := range 4 {
		wg.Go(func() {
			for !stop.Load() {
				in := g.enter(r)
				x := now.Load()
				runtime.Gosched() // others go on
				if x.freed.Load() {
					t.Error("a reader is in freed memory")
				}
				leaveRCU(in)
				reads.Add(1)
			}
		})
	}
	type gone struct {
		*thing
		moment uint64
	}
	var going []gone
	freed := 0
	for freed < 20_000 || reads.Load() < 20_000 {
		old := now.Swap(&thing{})
		going = append(going, gone{old, g.generation()})
		for len(going) > 0 && g.hasGracePeriodPassed(going[0].moment) {
			going[0].freed.Store(true)
			going = going[1:]
			freed++
		}
		runtime.Gosched() // with one processor the readers would go on every 10 ms
	}
	stop.Store(true)
	wg.Wait()
}

// TestUpperFiltersOutrankTheCache: they may take what indexes must leave to the cache.
func TestUpperFiltersOutrankTheCache(t *testing.T) {
	const share = 64 << 10
	o := &Options{FS: vfs.NewMem(1), Sync: SyncNever, Slices: 1, CacheBytes: share, pick: neverPick}
	tree := open(t, o)
	for i := range 18 * 3000 {
		require.NoError(t, tree.Put(key(i), nil))
		if i%3000 == 2999 {
			require.NoError(t, tree.Flush())
		}
	}
	require.NoError(t, tree.Close())
	tree = open(t, o)
	defer tree.Close()
	for i := range 18 {
		_, ok, err := tree.Get(key(i * 3000))
		require.True(t, ok && err == nil, "%v", err)
	}
	m := tree.Metrics()
	require.Greater(t, m.MetadataBytes, int64(share*3/4))
	require.LessOrEqual(t, m.MetadataBytes, int64(share*15/16))
	require.LessOrEqual(t, m.MetadataBytes+m.CacheCapacity, int64(share))
}

// TestGetWithLittle: what a get reads stays small when indexes and filters do not fit into memory,
// or tables have no descriptor. The filters of upper runs are the last to go.
func TestGetWithLittle(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const keys, upper, gets, size = 12_000, 3, 1000, 400
	disk := vfs.NewMem(1)
	options := func(fs vfs.FS) *Options {
		return &Options{FS: fs, Sync: SyncNever, Slices: 1, CacheBytes: -1, pick: neverPick, maxTableBytes: 256 << 10}
	}
	tree, value := open(t, options(disk)), make([]byte, size)
	for i := range keys {
		rand.Read(value)
		require.NoError(t, tree.Put(key(i), value))
		if i == keys-upper*100-1 {
			require.NoError(t, tree.Compact(t.Context()))
		} else if i > keys-upper*100 && i%100 == 99 {
			require.NoError(t, tree.Flush())
		}
	}
	tables := tree.Metrics().Tables
	require.Greater(t, tables, 20)
	tree.metadata.mu.Lock()
	outlines, indexes := tree.metadata.mu.topIndexBytes, tree.metadata.mu.bytes[indexRank]
	var upperFilters int64
	for _, bytes := range tree.metadata.mu.bytes[:indexRank] {
		upperFilters += bytes
	}
	tree.metadata.mu.Unlock()
	require.NoError(t, tree.Close())

	for _, c := range []struct {
		name   string
		memory int64 // for metadata
		files  int
		reads  float64
	}{
		{"plenty", 1 << 20, 0, 1.1},
		{"few descriptors", 1 << 20, tables / 10, 1.1},
		{"no filters of the bottom", upperFilters + outlines + indexes, 0, 1.1},
		{"only upper filters", upperFilters + outlines, 0, 2.1},
		{"only upper filters, and few descriptors", upperFilters + outlines, tables / 10, 2.1},
		{"nothing", 1, 1, 2 * (upper + 1)},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var reads, bytes atomic.Int64
				o := options(vfs.Faulty(disk.CrashSynced(), func(op vfs.Op) error {
					if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
						reads.Add(1)
						bytes.Add(int64(op.Len))
					}
					return nil
				}))
				o.MaxOpenFiles = c.files
				tree := open(t, o)
				defer tree.Close()
				synctest.Wait()
				tree.metadata.limit = c.memory
				var before Metrics
				for pass := range 2 {
					before = tree.Metrics()
					reads.Store(0)
					bytes.Store(0)
					for i := range gets {
						got, ok, err := tree.Get(key(i*11 + pass))
						require.True(t, ok && err == nil && len(got) == size, "%v", err)
					}
				}
				require.LessOrEqual(t, float64(reads.Load())/gets, c.reads)
				require.LessOrEqual(t, float64(bytes.Load())/gets, c.reads*4200)
				m := tree.Metrics()
				require.LessOrEqual(t, m.MetadataBytes, max(c.memory, m.OutlineBytes))
				require.Equal(t, c.memory < 1<<20, m.LeftOutBytes > 0)
				require.Equal(t, m.Opens-before.Opens, m.Evicted-before.Evicted, "nothing but descriptors changes hands")
			})
		})
	}
}

// TestFiltersShareMemory: with room for half of the filters, few tables are read in vain, no filter is
// loaded again and again, and all are whole once there is room.
func TestFiltersShareMemory(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const runs, keys, gets = 4, 20_000, 1000
	tree := open(t, &Options{FS: vfs.NewMem(1), Sync: SyncNever, MemtableBytes: 8 << 20, CacheBytes: -1, Slices: 1, pick: neverPick})
	defer func() { require.NoError(t, tree.Close()) }()
	for i := range runs * keys {
		require.NoError(t, tree.Put(key(i), []byte("v")))
		if (i+1)%keys == 0 {
			require.NoError(t, tree.Flush())
		}
	}
	m := &tree.metadata
	allow := func(shares int64) {
		m.mu.Lock()
		m.limit = m.mu.topIndexBytes + m.mu.upper[0][table.FilterParts]*shares/table.FilterParts
		m.evictToLimitLocked()
		tree.releaseResources(m.unlockAndReclaim()...)
	}
	inVain := func() float64 { // for each table above the oldest
		before := tree.stats.falsePositives.Load()
		for i := range gets {
			requireGet(t, tree, key(i), "v")
		}
		return float64(tree.stats.falsePositives.Load()-before) / gets / (runs - 1)
	}

	allow(9)
	require.Less(t, inVain(), 0.2)
	settled := tree.Metrics()
	require.LessOrEqual(t, settled.MetadataBytes, m.limit)
	require.Positive(t, settled.LeftOutBytes)
	require.Greater(t, inVain(), 0.03)
	require.Equal(t, settled.Evicted, tree.Metrics().Evicted)

	allow(0)
	require.InDelta(t, 1, inVain(), 0.01)
	allow(9)
	inVain()
	allow(4 * table.FilterParts)
	require.Less(t, inVain(), 0.03)
	require.Zero(t, tree.Metrics().LeftOutBytes)
}

// TestIngestedBottomRanksLast: it is written as a flush is, but its filters must not push out theirs.
func TestIngestedBottomRanksLast(t *testing.T) {
	o := small(vfs.NewMem(1))
	o.Slices, o.Compression, o.pick = 1, NoCompression, neverPick
	tree := open(t, o)
	defer func() { require.NoError(t, tree.Close()) }()
	require.NoError(t, tree.Ingest(func(yield func(Record) bool) {
		r := Record{Key: []byte("key"), Kind: Value, Value: make([]byte, 5*tree.o.MemtableBytes)}
		r.Token, r.Min.Stamp, r.Max.Stamp = Token(r.Key), 1, 1
		yield(r)
	}))
	m := &tree.metadata
	m.mu.Lock()
	defer m.mu.Unlock()
	require.Zero(t, m.mu.upper[0])
	require.Empty(t, m.mu.parts[0])
}

// TestOpenFilesStay does all that makes, moves and removes files where one that is open
// stays: on Windows.
func TestOpenFilesStay(t *testing.T) {
	defer func(before int64) { manifest.MinRewriteBytes = before }(manifest.MinRewriteBytes)
	manifest.MinRewriteBytes = 1 << 10 // so that it is written anew many times
	disk := vfstest.Windows(vfs.NewMem(1))
	options := func() *Options {
		o := isolating(disk)
		o.MaxOpenFiles = 3 // tables are closed and opened again
		o.ColdDir, o.ColdAfter = "cold", time.Nanosecond
		return o
	}
	c := content{}
	for range 3 {
		tree := open(t, options())
		for i := range 2000 {
			k := key(i)
			require.NoError(t, tree.Put(k, k))
			c[string(k)] = string(k)
			if i%500 == 0 {
				require.NoError(t, tree.Flush())
				c.exactly(t, "open", tree)
			}
		}
		more := content{"more": "v", "and": "w"}
		require.NoError(t, tree.Ingest(slices.Values(more.ordered(1<<40))))
		c = c.plus(more)
		require.NoError(t, tree.Compact(context.Background()))
		c.exactly(t, "compacted", tree)
		require.NoError(t, tree.moveColdTables())
		require.NoError(t, tree.Scrub(context.Background()))
		require.NoError(t, tree.DropRange(0, 0))
		require.NoError(t, tree.failure())
		require.NoError(t, tree.Close())
	}
	tree := open(t, options())
	require.NoError(t, tree.Checkpoint("copy"))
	require.NoError(t, tree.Backup(context.Background(), "backup"))
	require.NoError(t, tree.Close())
	c.restored(t, "checkpoint", disk, "copy")
	c.restored(t, "backup", disk, "backup")
	report, err := CheckFS(disk, "db", "cold")
	require.NoError(t, err)
	require.Empty(t, report.Problems)
}

// TestEvictedTableIsClosed: a table that was closed to make room for another, and waits for
// readers that may be in it, is closed before its file is removed.
func TestEvictedTableIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, _ := damagedDisk(t, 60)
		o := small(vfstest.Windows(disk))
		o.MaxOpenFiles, o.pick = 1, neverPick
		tree := open(t, o)
		synctest.Wait()                  // until the background has let go of the tables
		in := tree.metadata.rcu.enter(0) // a reader
		for i := 0; len(tree.metadata.mu.retired) == 0; i++ {
			_, _, err := tree.Get(key(i))
			require.NoError(t, err)
		}
		leaveRCU(in)
		require.NoError(t, tree.DropRange(0, math.MaxUint64))
		synctest.Wait()
		require.NoError(t, tree.discardUnusedTables())
		require.NoError(t, tree.failure())
		require.Empty(t, filesOf(t, disk, "db", ".table"))
		require.NoError(t, tree.Close())
	})
}

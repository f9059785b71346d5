package lsm

import (
	"bytes"
	"context"
	"encoding/binary"
	"math"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// A blockyTable is a closed tree with one table of many blocks.
type blockyTable struct {
	disk    *vfs.Mem
	name    string
	content content
	fault   atomic.Pointer[func(vfs.Op) error]
}

const (
	blockyKeys = 600
	// maxKeysNearBlock bounds the keys that are lost with one block of a blockyTable.
	maxKeysNearBlock = 20
)

func blockyOptions(fs vfs.FS) *Options {
	o := isolating(fs)
	o.Slices = 1
	o.MemtableBytes = 1 << 20
	o.CacheBytes = -1
	o.Compression = NoCompression
	o.blockBytes = 256
	o.maxTableBytes = 1 << 20
	o.pick = neverPick
	return o
}

func newBlockyTable(t testing.TB) *blockyTable {
	b := &blockyTable{disk: vfs.NewMem(1)}
	tree := open(t, blockyOptions(b.disk))
	b.content = fill(t, tree, 0, blockyKeys)
	require.NoError(t, tree.Flush())
	require.NoError(t, tree.Close())
	tables := filesOf(t, b.disk, "db", ".table")
	require.Len(t, tables, 1)
	b.name = tables[0]
	return b
}

func (b *blockyTable) options() *Options {
	return blockyOptions(vfs.Faulty(b.disk, func(op vfs.Op) error {
		if fault := b.fault.Load(); fault != nil {
			return (*fault)(op)
		}
		return nil
	}))
}

func (b *blockyTable) offsetOf(t testing.TB, key []byte) int64 {
	off := bytes.Index(contentOf(t, b.disk, b.name), key)
	require.Positive(t, off)
	return int64(off)
}

// filterOffset and indexOffset return where these sections of a table begin, according to its footer.
func filterOffset(t testing.TB, fs vfs.FS, name string) int64 { return footerField(t, fs, name, 0) }
func indexOffset(t testing.TB, fs vfs.FS, name string) int64  { return footerField(t, fs, name, 1) }

func footerField(t testing.TB, fs vfs.FS, name string, i int) int64 {
	const footerBytes = 40
	file := contentOf(t, fs, name)
	return int64(binary.LittleEndian.Uint64(file[len(file)-footerBytes+8*i:]))
}

func (b *blockyTable) corrupt(t testing.TB, key []byte) {
	require.NoError(t, b.disk.Corrupt(b.name, b.offsetOf(t, key), 1))
}

// breakSectors fails the reads that touch any of the offsets.
func (b *blockyTable) breakSectors(offsets ...int64) {
	b.fault.Store(new(func(op vfs.Op) error {
		for _, off := range offsets {
			if op.Kind == vfs.OpRead && op.Name == b.name && op.Off <= off && off < op.Off+op.Len {
				return syscall.EIO
			}
		}
		return nil
	}))
}

func (b *blockyTable) requireKept(t testing.TB, tree *Tree) {
	t.Helper()
	require.Empty(t, tree.Damaged())
	require.True(t, tree.isLiveTable(b.name))
}

func (b *blockyTable) requireBlocksLost(t testing.TB, tree *Tree, blocks int) {
	t.Helper()
	require.Len(t, tree.Damaged(), blocks)
	refused := b.content.truthful(t, "", tree)
	require.Positive(t, refused)
	require.LessOrEqual(t, refused, blocks*maxKeysNearBlock)
}

func TestIntactBlocksAreKept(t *testing.T) {
	b := newBlockyTable(t)
	b.corrupt(t, key(1))
	b.corrupt(t, key(2))
	tree := open(t, b.options())
	require.ErrorIs(t, tree.Scrub(t.Context()), ErrCorrupt)
	b.requireBlocksLost(t, tree, 2)
	require.NoError(t, tree.Close())

	tree = open(t, b.options())
	defer tree.Close()
	require.NoError(t, tree.Scrub(t.Context()))
	b.requireBlocksLost(t, tree, 2)
	require.Equal(t, []string{b.name + base.DamagedSuffix}, filesOf(t, b.disk, "db", base.DamagedSuffix))
}

func TestDamagedFilterIsRebuilt(t *testing.T) {
	for _, isCorrupt := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			b := newBlockyTable(t)
			if isCorrupt {
				require.NoError(t, b.disk.Corrupt(b.name, filterOffset(t, b.disk, b.name), 1))
			} else {
				b.breakSectors(filterOffset(t, b.disk, b.name))
			}
			tree := open(t, b.options())
			defer tree.Close()
			tree.KeepUnreadableTables(func() {})
			require.Error(t, tree.Scrub(t.Context()))
			time.Sleep(2 * rereadDelay)
			require.Empty(t, tree.Damaged())
			require.NoError(t, tree.Scrub(t.Context()))
			b.content.whole(t, "rebuilt", tree)
		})
	}
}

func TestTreeWithoutReplicasCopiesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBlockyTable(t)
		b.breakSectors(b.offsetOf(t, key(2)))
		require.NoError(t, b.disk.Corrupt(b.name, filterOffset(t, b.disk, b.name), 1))
		o := b.options()
		o.Isolate = false
		tree := open(t, o)
		defer tree.Close()
		require.Error(t, tree.Scrub(t.Context()))
		require.NoError(t, tree.QuarantineCorruptTables())
		time.Sleep(time.Hour)
		b.requireKept(t, tree)
	})
}

// TestOnlySuppliedBlocksAreGivenUp lets a second sector fail after the caller has learned what to fetch.
func TestOnlySuppliedBlocksAreGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBlockyTable(t)
		b.breakSectors(b.offsetOf(t, key(1)))
		tree := open(t, b.options())
		defer tree.Close()
		tree.KeepUnreadableTables(func() {})
		require.ErrorIs(t, tree.Scrub(t.Context()), syscall.EIO)
		time.Sleep(time.Minute)
		supplied := tree.DiskReport().Unreadable[0]
		require.Len(t, supplied.Ranges(), 1)

		b.breakSectors(b.offsetOf(t, key(1)), b.offsetOf(t, key(2)))
		require.ErrorIs(t, tree.GiveUpTable(supplied), syscall.EIO)
		time.Sleep(time.Hour)
		b.requireKept(t, tree)

		require.NoError(t, tree.GiveUpTable(tree.DiskReport().Unreadable[0]))
		b.requireBlocksLost(t, tree, 2)
		require.Empty(t, tree.DiskReport().Unreadable)
	})
}

func TestBadSectorBesideCorruption(t *testing.T) { badSectorBesideCorruption(t) }

// badSectorBesideCorruption checks that a corrupt block does not take an unreadable one with it.
func badSectorBesideCorruption(t testing.TB) {
	b := newBlockyTable(t)
	b.breakSectors(b.offsetOf(t, key(2)))
	b.corrupt(t, key(1))
	tree := open(t, b.options())
	defer tree.Close()
	tree.KeepUnreadableTables(func() {})
	_, _, err := tree.Get(key(1))
	require.ErrorIs(t, err, ErrCorrupt)
	require.ErrorIs(t, tree.QuarantineCorruptTables(), syscall.EIO)
	b.requireKept(t, tree)

	b.fault.Store(nil)
	require.NoError(t, tree.QuarantineCorruptTables())
	b.requireBlocksLost(t, tree, 1)
	requireGet(t, tree, key(2), "value 2")
}

// TestCorruptionHidesNoBadSector checks that a table with both faults can be given up, whichever block comes first.
func TestCorruptionHidesNoBadSector(t *testing.T) {
	for _, keys := range [][2]int{{1, 2}, {2, 1}} {
		synctest.Test(t, func(t *testing.T) {
			b := newBlockyTable(t)
			b.breakSectors(b.offsetOf(t, key(keys[0])))
			b.corrupt(t, key(keys[1]))
			tree := open(t, b.options())
			defer tree.Close()
			tree.KeepUnreadableTables(func() {})
			require.Error(t, tree.Scrub(t.Context()))
			time.Sleep(2 * time.Minute)
			b.requireKept(t, tree)
			table := tree.DiskReport().Unreadable[0]
			require.Greater(t, table.FailingFor, time.Minute)
			require.NoError(t, tree.GiveUpTable(table))
			b.requireBlocksLost(t, tree, 2)
		})
	}
}

func TestFailedCopyKeepsTable(t *testing.T) {
	failNewTables := func(kind vfs.Kind, err error) func(*blockyTable) {
		return func(b *blockyTable) {
			b.fault.Store(new(func(op vfs.Op) error {
				if op.Kind == kind && strings.HasSuffix(op.Name, ".table") {
					return err
				}
				return nil
			}))
		}
	}
	for name, begin := range map[string]func(*blockyTable){
		"create":      failNewTables(vfs.OpCreate, syscall.EIO),
		"write":       failNewTables(vfs.OpWrite, syscall.EIO),
		"sync":        failNewTables(vfs.OpSync, syscall.EIO),
		"no space":    failNewTables(vfs.OpWrite, vfs.ErrNoSpace),
		"descriptors": failNewTables(vfs.OpOpen, vfs.ErrExhausted),
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newBlockyTable(t)
				tree := open(t, b.options())
				defer tree.Close()
				b.content.whole(t, "before", tree)
				b.corrupt(t, key(1))
				begin(b)
				require.ErrorIs(t, tree.Scrub(t.Context()), ErrCorrupt)
				require.Error(t, tree.Compact(t.Context()))
				time.Sleep(time.Hour)
				b.requireKept(t, tree)
				require.Equal(t, []string{b.name}, filesOf(t, b.disk, "db", ".table"))
				requireGet(t, tree, key(2), "value 2")

				b.fault.Store(nil)
				time.Sleep(2 * maxRereadDelay)
				b.requireBlocksLost(t, tree, 1)
				require.NoError(t, tree.Compact(t.Context()))
			})
		})
	}
}

// pauseCopy makes the tree find the corruption of key, and stops the copy at its first write until resume is called.
func (b *blockyTable) pauseCopy(t testing.TB, tree *Tree, key []byte) (resume func()) {
	paused := make(chan struct{})
	resumed := make(chan struct{})
	b.fault.Store(new(func(op vfs.Op) error {
		if op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".table") && b.fault.Swap(nil) != nil {
			close(paused)
			<-resumed
		}
		return nil
	}))
	_, _, err := tree.Get(key)
	require.ErrorIs(t, err, ErrCorrupt)
	<-paused
	return func() { close(resumed) }
}

func TestFlushDoesNotWaitForCopy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBlockyTable(t)
		b.corrupt(t, key(1))
		tree := open(t, b.options())
		defer tree.Close()
		resume := b.pauseCopy(t, tree, key(1))
		b.content = b.content.plus(fill(t, tree, blockyKeys, 1))
		var isFlushed atomic.Bool
		go func() { isFlushed.Store(tree.Flush() == nil) }()
		time.Sleep(time.Second)
		wasFlushed := isFlushed.Load()
		resume()
		require.True(t, wasFlushed)
		require.NoError(t, tree.QuarantineCorruptTables())
		b.requireBlocksLost(t, tree, 1)
	})
}

func TestPurgeDuringCopy(t *testing.T) { purgeDuringCopy(t) }

// purgeDuringCopy has one chunk of a compaction purge a value of the damaged table together with its tombstone, after
// the value was copied.
func purgeDuringCopy(t testing.TB) {
	b := newBlockyTable(t)
	b.corrupt(t, key(1))
	tree := open(t, b.options())
	defer tree.Close()
	require.NoError(t, tree.Delete(key(2)))
	require.NoError(t, tree.Flush())
	resume := b.pauseCopy(t, tree, key(1))

	v := tree.acquireVersion(0)
	token := Token(key(2))
	err := tree.compact(&compactionJob{v: v, runs: v.slices[0], level: compaction.Bottom, span: base.Span{Lo: token, Hi: token}})
	tree.releaseVersion(v, 0)
	resume()
	require.NoError(t, err)
	require.NoError(t, tree.QuarantineCorruptTables())
	require.Len(t, tree.Damaged(), 1)
	r, found, err := tree.Read(key(2))
	require.NoError(t, err)
	require.False(t, found, "the key has returned, or its tombstone was not purged: %v", r)
}

func TestTokenInTwoBlocks(t *testing.T) { tokenInTwoBlocks(t) }

// tokenInTwoBlocks corrupts the block of each tombstone in turn. Keys share tokens, and an older table has their values.
func tokenInTwoBlocks(t testing.TB) {
	const keys = 60
	tokenOf := func(i int) uint64 { return uint64(1+i/7) << 32 }
	b := &blockyTable{disk: vfs.NewMem(1)}
	tree := open(t, b.options())
	for stamp, kind := range []Kind{Value, Tombstone} {
		dot := vclock.Dot{Stamp: uint64(stamp + 1), Actor: 7}
		var records []Record
		for i := range keys {
			records = append(records, Record{Token: tokenOf(i), Key: key(i), Min: dot, Max: dot, Kind: kind})
		}
		require.NoError(t, tree.Apply(records))
		require.NoError(t, tree.Flush())
	}
	require.NoError(t, tree.Close())
	b.name = filesOf(t, b.disk, "db", ".table")[1]
	for bad := range keys {
		disk := b.disk.CrashSynced()
		require.NoError(t, disk.Corrupt(b.name, b.offsetOf(t, key(bad)), 1))
		tree := open(t, blockyOptions(disk))
		defer tree.Close()
		require.ErrorIs(t, tree.Scrub(context.Background()), ErrCorrupt)
		require.NotEmpty(t, tree.Damaged())
		deleted := 0
		for i := range keys {
			r, _, err := tree.ReadToken(tokenOf(i), key(i))
			if err != nil {
				require.ErrorIs(t, err, ErrCorrupt)
				continue
			}
			require.Equal(t, Tombstone, r.Kind, "key %d has returned", i)
			deleted++
		}
		require.Positive(t, deleted)
	}
}

func TestCopyOfColdTableIsCold(t *testing.T) {
	b := newBlockyTable(t)
	o := b.options()
	o.ColdDir = "cold"
	o.ColdBottom = true
	tree := open(t, o)
	defer tree.Close()
	require.NoError(t, tree.Compact(t.Context()))
	b.name = filesOf(t, b.disk, coldHome, ".table")[0]
	b.corrupt(t, key(1))
	require.ErrorIs(t, tree.Scrub(t.Context()), ErrCorrupt)
	b.requireBlocksLost(t, tree, 1)
	require.Zero(t, tree.stats.moved.Load())
	require.Len(t, tree.manifest.State().Tables, 1)
	require.True(t, tree.manifest.State().Tables[0].Cold)
}

// TestManyCorruptBlocksGiveOneRange also checks that the intact blocks within that range are kept.
func TestManyCorruptBlocksGiveOneRange(t *testing.T) {
	const keys = 5000
	b := &blockyTable{disk: vfs.NewMem(1)}
	tree := open(t, b.options())
	defer tree.Close()
	b.content = fill(t, tree, 0, keys)
	require.NoError(t, tree.Flush())
	b.name = filesOf(t, b.disk, "db", ".table")[0]
	for i := range 2 * maxCorruptSpans {
		b.corrupt(t, key(i))
	}
	require.ErrorIs(t, tree.Scrub(t.Context()), ErrCorrupt)
	require.Len(t, tree.Damaged(), 1)
	b.content.truthful(t, "", tree)
	left := 0
	for _, err := range tree.Salvage(0, math.MaxUint64) {
		require.NoError(t, err)
		left++
	}
	require.Greater(t, left, keys/2)
}

// TestCrashDuringCopy tries every fault while intact blocks are copied.
func TestCrashDuringCopy(t *testing.T) {
	effort.SkipInQuickRun(t)
	b := newBlockyTable(t)
	b.corrupt(t, key(1))
	x := ordeal{
		disk: b.disk, options: blockyOptions,
		act: func(tree *Tree) error {
			_, _, _ = tree.Get(key(1))
			return tree.QuarantineCorruptTables()
		},
		check: func(t testing.TB, at string, tree *Tree, done bool) {
			if done {
				require.Len(t, tree.Damaged(), 1, at)
			}
			refused := b.content.truthful(t, at, tree)
			require.True(t, 0 < refused && refused <= maxKeysNearBlock, "%s: %d refused", at, refused)
		},
	}
	x.run(t)
}

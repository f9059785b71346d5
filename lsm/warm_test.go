package lsm

import (
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

const warmKeys = 5000

var warmValue = strings.Repeat("v", 100)

// warmTree has warmKeys in its memtable.
func warmTree(t *testing.T, fs vfs.FS, cacheBytes int64) *Tree {
	tree := open(t, &Options{FS: fs, Sync: SyncNever, MemtableBytes: 4 << 20, CacheBytes: cacheBytes, Slices: 1, pick: neverPick})
	t.Cleanup(func() { require.NoError(t, tree.Close()) })
	for i := range warmKeys {
		require.NoError(t, tree.Put(key(i), []byte(warmValue)))
	}
	return tree
}

func readWarm(t *testing.T, tree *Tree, keys int) Metrics {
	for i := range keys {
		requireGet(t, tree, key(i), warmValue)
	}
	return tree.Metrics()
}

// TestWarmAround: few reads bring all records in, but only if they fit and are in demand.
func TestWarmAround(t *testing.T) {
	tree := warmTree(t, vfs.NewMem(1), 4<<20)
	require.NoError(t, tree.Flush())
	require.Equal(t, warmEvery, readWarm(t, tree, warmEvery).CacheRecords, "not yet in demand")
	require.Less(t, readWarm(t, tree, warmKeys).TableReads, uint64(warmKeys/10))

	tree = warmTree(t, vfs.NewMem(1), 512<<10)
	require.NoError(t, tree.Flush())
	require.Equal(t, 500, readWarm(t, tree, 500).CacheRecords)
}

// TestWarmLargeRecords: they have few neighbours, and still most of them need no read of their own.
func TestWarmLargeRecords(t *testing.T) {
	const keys = 2000
	tree := open(t, &Options{FS: vfs.NewMem(1), Sync: SyncNever, MemtableBytes: 4 << 20, CacheBytes: 16 << 20, Slices: 1, pick: neverPick})
	defer func() { require.NoError(t, tree.Close()) }()
	value := strings.Repeat("v", 1<<10)
	for i := range keys {
		require.NoError(t, tree.Put(key(i), []byte(value)))
	}
	require.NoError(t, tree.Flush())
	for i := range keys {
		requireGet(t, tree, key(i), value)
	}
	require.Less(t, tree.Metrics().TableReads, uint64(keys/4))
}

// TestWarmingIsSpread: no run of reads brings in more than a few records for each. Else callers that
// come at a steady rate would queue behind the first.
func TestWarmingIsSpread(t *testing.T) {
	tree := warmTree(t, vfs.NewMem(1), 4<<20)
	require.NoError(t, tree.Flush())
	for _, reads := range []int{32, 64, 128} {
		require.Less(t, readWarm(t, tree, reads).CacheRecords, 24*reads)
	}
}

// TestHandOver: what was read before a flush needs no table after it, and nothing else takes
// room in the cache.
func TestHandOver(t *testing.T) {
	tree := warmTree(t, vfs.NewMem(1), 4<<20)
	readWarm(t, tree, 1000)
	require.NoError(t, tree.Flush())
	m := readWarm(t, tree, 1000)
	require.Zero(t, m.TableReads)
	require.Less(t, m.CacheRecords, 1100)
}

// TestHandOverAll: after many were read, no record needs a table, if all of them fit.
func TestHandOverAll(t *testing.T) {
	tree := warmTree(t, vfs.NewMem(1), 4<<20)
	readWarm(t, tree, warmKeys/3)
	require.NoError(t, tree.Flush())
	require.Zero(t, readWarm(t, tree, warmKeys).TableReads)

	tree = warmTree(t, vfs.NewMem(1), 768<<10)
	readWarm(t, tree, warmKeys/3)
	require.NoError(t, tree.Flush())
	require.Less(t, tree.Metrics().CacheRecords, warmKeys/2)
}

// TestWarmBringsNothingBack removes keys before their neighbours are read, or in the middle
// of that.
func TestWarmBringsNothingBack(t *testing.T) {
	const half = math.MaxUint64 / 2
	remove := func(tree *Tree) {
		for i := range warmKeys {
			if Token(key(i)) > half {
				require.NoError(t, tree.Delete(key(i)))
			}
		}
	}
	for name, change := range map[string]func(*Tree){
		"deleted": remove,
		"flushed": func(tree *Tree) { remove(tree); require.NoError(t, tree.Flush()) },
		"dropped": func(tree *Tree) { require.NoError(t, tree.DropRange(half+1, math.MaxUint64)) },
	} {
		for _, during := range []bool{false, true} {
			var tree *Tree
			var armed atomic.Bool
			tree = warmTree(t, vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
				if op.Kind == vfs.OpRead && armed.Swap(false) {
					change(tree)
				}
				return nil
			}), 4<<20)
			require.NoError(t, tree.Flush())
			var last []byte // that stays
			for r, err := range tree.Scan(0, half) {
				require.NoError(t, err)
				last = slices.Clone(r.Key)
			}
			if armed.Store(during); !during {
				change(tree)
			}
			demandAll(tree)
			requireGet(t, tree, last, warmValue)
			require.NoError(t, tree.Flush())
			for i := range warmKeys {
				_, ok, err := tree.Get(key(i))
				require.NoError(t, err)
				require.Equal(t, Token(key(i)) <= half, ok, "%s, during the read: %v", name, during)
			}
		}
	}
}

// demandAll has the next read of each table bring its neighbours along.
func demandAll(tree *Tree) {
	for f := range tree.version.Load().tables() {
		f.reads.Store(warmEvery*(minDemand+f.Count) - 1)
	}
}

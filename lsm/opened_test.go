package lsm

import (
	"crypto/rand"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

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
	require.NoError(t, tree.Close())

	for _, c := range []struct {
		name   string
		memory int64 // for metadata
		files  int
		reads  float64
	}{
		{"plenty", 1 << 20, 0, 1.1},
		{"few descriptors", 1 << 20, tables / 10, 1.1},
		{"no filters of the bottom", int64(tables+upper)*4200 + 16<<10, 0, 1.1},
		{"only upper filters", upper*4096 + int64(tables)*700, 0, 2.1},
		{"only upper filters, and few descriptors", upper*4096 + int64(tables)*700, tables / 10, 2.1},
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

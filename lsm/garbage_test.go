package lsm

import (
	"crypto/rand"
	"fmt"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// putRandom writes a value that does not compress. It lasts for ttl, or for ever if that is 0.
func putRandom(t *testing.T, tree *Tree, key string, size int, ttl time.Duration) {
	stamp, err := tree.clock.Next(0)
	require.NoError(t, err)
	dot := vclock.Dot{Stamp: stamp}
	r := Record{Token: Token([]byte(key)), Key: []byte(key), Min: dot, Max: dot, Kind: Value, Value: make([]byte, size)}
	if rand.Read(r.Value); ttl != 0 {
		r.Deadline = time.Now().Add(ttl).UnixMilli()
	}
	require.NoError(t, tree.Apply([]Record{r}))
}

// openWithHorizon opens a tree whose horizon is a second behind the time.
func openWithHorizon(t *testing.T, sync SyncPolicy) *Tree {
	tree, err := Open("d", &Options{FS: vfs.NewMem(1), Sync: sync, MemtableBytes: 64 << 10, Slices: 2, Horizon: func(uint64) vclock.Dot {
		return vclock.Dot{Stamp: vclock.NewStamp(time.Now().Add(-time.Second)), Actor: math.MaxUint64}
	}})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, tree.Close()) })
	return tree
}

// TestGarbageUnderLoad: a few large values among many small ones go within a minute, though the
// tree never comes to rest.
func TestGarbageUnderLoad(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const large, size = 100, 40_000
	for _, sync := range []SyncPolicy{SyncAlways, SyncNever} {
		for _, how := range []string{"expired", "deleted", "overwritten"} {
			t.Run(fmt.Sprint(sync, "/", how), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					tree := openWithHorizon(t, sync)
					for i := range 3000 {
						putRandom(t, tree, fmt.Sprint("small", i), 5, 0)
					}
					for i := range large {
						putRandom(t, tree, fmt.Sprint("large", i), size, map[string]time.Duration{"expired": 5 * time.Second}[how])
					}
					require.NoError(t, tree.Compact(t.Context()))
					require.Greater(t, int(tree.Metrics().TableBytes), large*size)
					for i := range large {
						switch key := fmt.Sprint("large", i); how {
						case "deleted":
							require.NoError(t, tree.Delete([]byte(key)))
						case "overwritten":
							putRandom(t, tree, key, 5, 0)
						}
					}
					for range 60 {
						putRandom(t, tree, "busy", 100, 0)
						require.NoError(t, tree.Flush())
						time.Sleep(time.Second)
					}
					require.Less(t, int(tree.Metrics().TableBytes), large*size/8)
				})
			})
		}
	}
}

// TestSmallGarbageStays: many small deletes are no reason to write large values again.
func TestSmallGarbageStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := openWithHorizon(t, SyncAlways)
		for i := range 50 {
			putRandom(t, tree, fmt.Sprint("large", i), 40_000, 0)
		}
		require.NoError(t, tree.Compact(t.Context()))
		before := tree.Metrics().Compactions
		for i := range 200 {
			require.NoError(t, tree.Delete(fmt.Append(nil, "small", i)))
		}
		require.NoError(t, tree.Flush())
		time.Sleep(time.Minute)
		tree.HorizonMoved()
		time.Sleep(time.Minute)
		require.Equal(t, before, tree.Metrics().Compactions)
	})
}

// TestClutterGoes: dead records that scans of a narrow range keep passing over are removed, although they
// are a small part of the tree. Those that nobody scans stay.
func TestClutterGoes(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const deleted = 1000
	for _, sync := range []SyncPolicy{SyncAlways, SyncNever} {
		for _, where := range []string{"memtable", "table"} {
			t.Run(fmt.Sprint(sync, "/", where), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					tree, err := Open("d", &Options{FS: vfs.NewMem(1), Sync: sync, MemtableBytes: 4 << 20, Slices: 2, Horizon: func(uint64) vclock.Dot {
						return vclock.Dot{Stamp: vclock.NewStamp(time.Now().Add(-time.Second)), Actor: math.MaxUint64}
					}})
					require.NoError(t, err)
					defer func() { require.NoError(t, tree.Close()) }()
					for i := range 10_000 {
						putRandom(t, tree, fmt.Sprint("other", i), 200, 0)
					}
					require.NoError(t, tree.Compact(t.Context()))
					for i := range deleted {
						key := []byte(group.Key("jobs", fmt.Sprint(i)))
						require.NoError(t, tree.Delete(key))
					}
					if where == "table" {
						require.NoError(t, tree.Flush())
					}
					scan := func() (n int) {
						for _, err := range tree.Scan(group.TokenRange(group.Prefix("jobs"))) {
							require.NoError(t, err)
							n++
						}
						return n
					}
					time.Sleep(5 * time.Minute)
					require.Equal(t, deleted, scan())
					for range 10 {
						time.Sleep(samplingInterval)
						scan()
					}
					require.Zero(t, scan())
				})
			})
		}
	}
}

// TestNoSurveyOfSameTablesUnderLoad: busy writers that only fill a memtable have the tables sampled once.
func TestNoSurveyOfSameTablesUnderLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree, err := Open("d", &Options{FS: vfs.NewMem(1), MemtableBytes: 64 << 20})
		require.NoError(t, err)
		defer func() { require.NoError(t, tree.Close()) }()
		write := func(seconds int) {
			for range seconds * 10 {
				require.NoError(t, tree.Put([]byte("key"), make([]byte, busyBytes/8)))
				time.Sleep(time.Second / 10)
			}
			synctest.Wait()
		}
		write(15)
		require.NoError(t, tree.Flush())
		write(6)
		surveys, flushes := tree.sampler.n, tree.Metrics().Flushes
		write(20)
		require.Equal(t, flushes, tree.Metrics().Flushes)
		require.Equal(t, surveys, tree.sampler.n)
	})
}

package lsm

import (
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

// openForGroups opens a tree with one slice and a horizon that is a second behind the time.
func openForGroups(t *testing.T, fs vfs.FS, sync SyncPolicy) *Tree {
	horizon := func(uint64) vclock.Dot {
		return vclock.Dot{Stamp: vclock.NewStamp(time.Now().Add(-time.Second)), Actor: math.MaxUint64}
	}
	tree, err := Open("d", &Options{FS: fs, Sync: sync, MemtableBytes: 32 << 20, Slices: 1, Horizon: horizon})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, tree.Close()) })
	return tree
}

func putUngrouped(t *testing.T, tree *Tree, n, size int) {
	for i := range n {
		putRandom(t, tree, fmt.Sprint("other", i), size, 0)
	}
}

func putGroup(t *testing.T, tree *Tree, name string, from, to, size int) {
	for i := from; i < to; i++ {
		putRandom(t, tree, group.Key(name, fmt.Sprint(i)), size, 0)
	}
}

func deleteGroup(t *testing.T, tree *Tree, name string, from, to int) {
	for i := from; i < to; i++ {
		require.NoError(t, tree.Delete([]byte(group.Key(name, fmt.Sprint(i)))))
	}
}

func countGroup(t *testing.T, tree *Tree, name string) (values, tombstones int) {
	for r, err := range tree.Scan(group.TokenRange(group.Prefix(name))) {
		require.NoError(t, err)
		if r.Kind == Tombstone {
			tombstones++
		} else {
			values++
		}
	}
	return values, tombstones
}

func TestRemovedGroupFreesItsSpace(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const groupBytes = 12_000_000
	for _, size := range []int{10_000, 500_000} {
		for _, how := range []string{"deleted", "deleted before a restart", "dropped"} {
			t.Run(fmt.Sprint(size, "/", how), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					fs := vfs.NewMem(1)
					tree := openForGroups(t, fs, SyncAlways)
					putUngrouped(t, tree, 1000, 1000)
					putGroup(t, tree, "tenant", 0, groupBytes/size, size)
					require.NoError(t, tree.Compact(t.Context()))
					if how == "dropped" {
						require.NoError(t, tree.DropRange(group.TokenRange(group.Prefix("tenant"))))
					} else {
						deleteGroup(t, tree, "tenant", 0, groupBytes/size)
					}
					if how == "deleted before a restart" {
						require.NoError(t, tree.Close())
						tree = openForGroups(t, fs, SyncAlways)
					}
					time.Sleep(time.Minute)
					require.Less(t, int(tree.Metrics().TableBytes), 1_200_000)
				})
			})
		}
	}
}

// A sample that falls into a small deleted group must not conclude that the whole slice is garbage.
func TestSmallDeletedGroupCausesNoCompaction(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		tree := openForGroups(t, vfs.NewMem(1), SyncAlways)
		putUngrouped(t, tree, 2000, 5000)
		putGroup(t, tree, "tenant", 0, 200, 5000)
		require.NoError(t, tree.Compact(t.Context()))
		before := tree.Metrics().Compactions
		deleteGroup(t, tree, "tenant", 0, 200)
		require.NoError(t, tree.Flush())
		time.Sleep(5 * time.Minute)
		require.Equal(t, before, tree.Metrics().Compactions)
	})
}

func TestEstimatedKeysIncludeGroupInMemtable(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		tree := openForGroups(t, vfs.NewMem(1), SyncAlways)
		putUngrouped(t, tree, 1000, 8000)
		require.NoError(t, tree.Compact(t.Context()))
		time.Sleep(time.Minute)
		putGroup(t, tree, "tenant", 0, 4000, 10)
		for range maxSamplesPerState {
			time.Sleep(samplingInterval)
			require.InEpsilon(t, 5000, tree.EstimatedKeys(), 0.25)
		}
	})
}

func TestOutboxIsCompactedWithoutItsSlice(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const backlog, perSecond = 100, 50
	for _, sync := range []SyncPolicy{SyncAlways, SyncNever} {
		t.Run(fmt.Sprint(sync), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				fs := vfs.NewMem(1)
				tree := openForGroups(t, fs, sync)
				putUngrouped(t, tree, 1000, 8000)
				putGroup(t, tree, "outbox", 0, backlog, 100) // These jobs stay in the bottom's file.
				require.NoError(t, tree.Compact(t.Context()))
				time.Sleep(time.Minute)
				before := tree.Metrics()
				for done := 0; done < 120*perSecond; done += perSecond {
					putGroup(t, tree, "outbox", backlog+done, backlog+done+perSecond, 100)
					deleteGroup(t, tree, "outbox", done, done+perSecond)
					values, tombstones := countGroup(t, tree, "outbox")
					require.Equal(t, backlog, values)
					require.Less(t, tombstones, 30*perSecond)
					time.Sleep(time.Second)
				}
				after := tree.Metrics()
				require.Less(t, after.CompactedBytes-before.CompactedBytes, after.LogBytes-before.LogBytes)

				require.NoError(t, tree.Close())
				values, _ := countGroup(t, openForGroups(t, fs, sync), "outbox")
				require.Equal(t, backlog, values, "deleted jobs must not return after a restart")
			})
		})
	}
}

// Tombstones may be most of the records of a bottom, but hardly any of its bytes.
func TestTombstonesBesideLargeValuesCauseNoCompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := openForGroups(t, vfs.NewMem(1), SyncAlways)
		putUngrouped(t, tree, 200, 20_000)
		deleteGroup(t, tree, "outbox", 0, 300)
		require.NoError(t, tree.Compact(t.Context())) // The horizon has not passed the tombstones yet.
		before := tree.Metrics().Compactions
		time.Sleep(time.Minute)
		tree.HorizonMoved()
		time.Sleep(time.Minute)
		require.Equal(t, before, tree.Metrics().Compactions)
	})
}

// A regular compaction may empty the slice before the group's own compaction starts. The group must not
// stay due, or the tree would flush for it in every sampling interval.
func TestIdleTreeStopsFlushingForEmptiedGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := openForGroups(t, vfs.NewMem(1), SyncNever)
		putGroup(t, tree, "outbox", 0, 1000, 100)
		deleteGroup(t, tree, "outbox", 0, 1000)
		time.Sleep(2 * time.Second)
		for range 10 {
			_, tombstones := countGroup(t, tree, "outbox")
			require.Equal(t, 1000, tombstones)
		}
		time.Sleep(time.Minute)
		before := tree.Metrics()
		require.Zero(t, before.Tables)
		time.Sleep(10 * time.Minute)
		require.Equal(t, int(before.Flushes), int(tree.Metrics().Flushes))
	})
}

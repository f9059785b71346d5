package lsm

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
)

// TestSmallWhileEmpty: a tree takes little disk before it holds much, with any memory, and
// as much as it needs later.
func TestSmallWhileEmpty(t *testing.T) {
	for _, policy := range []SyncPolicy{SyncAlways, SyncNever} {
		for _, memory := range []int64{0, 1 << 20, min(16<<30, maxCacheBytes)} {
			t.Run(fmt.Sprintf("%v/%d", policy, memory), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					disk := vfs.NewMem(1)
					o := &Options{FS: disk, Sync: policy, MemoryBytes: memory}
					for range 3 {
						tree := open(t, o)
						requireSmall := func(most int64) {
							t.Helper()
							synctest.Wait()
							require.Less(t, disk.Used(), most)
						}
						require.NoError(t, tree.Put([]byte("k"), []byte("v")))
						if policy == SyncNever {
							requireSmall(15 << 20) // much may come before the log looks again
						} else {
							requireSmall(5 << 20)
						}
						require.NoError(t, tree.Close())
						requireSmall(3 << 20)
					}
				})
			})
		}
	}
}

// TestReserveGrows: the reserve has room for what is in memory, whatever that is, before
// it is accepted.
func TestReserveGrows(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for _, policy := range []SyncPolicy{SyncAlways, SyncNever} {
		synctest.Test(t, func(t *testing.T) {
			disk := vfs.NewMem(1)
			o := &Options{FS: disk, Sync: policy, MemtableBytes: 16 << 20, Compression: NoCompression}
			o.pick = neverPick
			tree := open(t, o)
			synctest.Wait()
			c := content{}
			value := make([]byte, 10_000)
			for i := range 1000 {
				require.NoError(t, tree.Put(key(i), value))
				c[string(key(i))] = string(value)
				if i%100 == 50 {
					synctest.Wait()
					require.GreaterOrEqual(t, tree.space.reserve.covers.Load(), tree.largestMemtableSize())
				}
			}
			synctest.Wait() // until the log has written the last puts, and has its next segment
			disk.SetCapacity(disk.Used())
			require.NoError(t, tree.Flush(), "the reserve has room for it")
			c.exactly(t, "flushed", tree)
			disk.SetCapacity(1 << 40)
			require.NoError(t, tree.Close())
		})
	}
}

// TestCutLog cuts the last segment of a log that was not closed: each length is either
// found out, or nothing is missing.
func TestCutLog(t *testing.T) {
	effort.SkipInQuickRun(t)
	sweep(t)
	disk := vfs.NewMem(1)
	tree := open(t, small(disk))
	c := fill(t, tree, 0, 100)
	killed := disk.CrashSynced()
	require.NoError(t, tree.Close())
	logs := filesOf(t, killed, "db", ".log")
	last, used := "", 0
	for _, name := range logs { // the one that was made ahead has no groups
		b := contentOf(t, killed, name)
		n := len(b)
		for n > 0 && b[n-1] == 0 {
			n--
		}
		if n > 100 {
			last, used = name, n
		}
	}
	found := 0
	for size := 0; size < used+200; size += 7 {
		cut := killed.CrashSynced()
		f, err := cut.OpenReadWrite(last)
		require.NoError(t, err)
		require.NoError(t, f.Truncate(int64(size)))
		require.NoError(t, f.Close())
		tree, err := Open("db", small(cut))
		if err != nil {
			require.ErrorIs(t, err, ErrCorrupt)
			require.Less(t, size, used+64, "nothing is missing")
			found++
			continue
		}
		c.exactly(t, fmt.Sprintf("cut to %d of %d", size, used), tree)
		require.NoError(t, tree.Close())
	}
	require.Greater(t, found, used/7-1)
}

package lsm

import (
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// TestEstimateWithoutFlush: writes that are too few for a flush do not mislead the estimate for long.
func TestEstimateWithoutFlush(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 1 << 20
		tree := open(t, o)
		defer tree.Close()
		settles := func(want int, what string) {
			time.Sleep(2 * samplingInterval)
			synctest.Wait() // for the survey that begins at this instant
			requireKeys(t, tree, want, what)
		}
		remove := func(from, n int) {
			for i := range n {
				require.NoError(t, tree.Delete(key(from+i)))
			}
		}
		fill(t, tree, 0, 200)
		require.NoError(t, tree.Flush())
		remove(5000, 200)
		settles(200, "deletes of absent keys")
		fill(t, tree, 0, 100)
		settles(200, "overwrites")
		remove(150, 50)
		fill(t, tree, 1000, 10)
		requireKeys(t, tree, 160, "deletes and new keys count at once")
		settles(160, "deletes and new keys")
		require.EqualValues(t, 1, tree.Metrics().Flushes)
		require.NoError(t, tree.Flush())
		settles(160, "after a flush")
	})
}

// TestEstimateBesideSystemKeys: those in a run that needs no more samples are not taken for lost keys.
func TestEstimateBesideSystemKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes, o.Slices = 1<<20, 1
		tree := open(t, o)
		defer tree.Close()
		fill(t, tree, 0, 200)
		dot := vclock.Dot{Stamp: 1, Actor: 1}
		for i := range 50 {
			require.NoError(t, tree.Apply([]Record{{Token: math.MaxUint64, Key: key(i), Min: dot, Max: dot, Kind: Value}}))
		}
		require.NoError(t, tree.Compact(t.Context()))
		time.Sleep(2 * maxSamplesPerState * samplingInterval)
		synctest.Wait()
		fill(t, tree, 200, 1)
		time.Sleep(2 * samplingInterval)
		requireKeys(t, tree, 201)
	})
}

func TestEstimateOmitsSystemKeysBeforeTheFirstSample(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 1 << 20
		o.Slices = 1
		tree := open(t, o)
		defer func() { tree.Close() }()
		fill(t, tree, 0, 10)
		dot := vclock.Dot{Stamp: 1, Actor: 1}
		for i := range 70 {
			r := Record{Token: SystemToken - uint64(i%2), Key: key(i), Min: dot, Max: dot, Kind: Value}
			if i < 5 {
				r.Kind = Tombstone
			}
			require.NoError(t, tree.Apply([]Record{r}))
		}
		require.NoError(t, tree.Flush())
		requireKeys(t, tree, 10)
		require.NoError(t, tree.Close())
		tree = open(t, o)
		requireKeys(t, tree, 10)
	})
}

// requireKeys checks both the count of a small tree and the estimate that a large tree would give.
func requireKeys(t *testing.T, tree *Tree, want int, message ...any) {
	t.Helper()
	require.EqualValues(t, want, tree.EstimatedKeys(), message...)
	v := tree.acquireVersion(0)
	defer tree.releaseVersion(v, 0)
	require.EqualValues(t, want, v.estimateKeysFromSamples(), message...)
}

func TestEstimateOfSmallTreeNeedsNoSample(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.MemtableBytes = 1 << 20
		tree := open(t, o)
		defer func() { tree.Close() }()
		for range 3 {
			fill(t, tree, 0, 14)
			require.EqualValues(t, 14, tree.EstimatedKeys(), "after overwrites")
			require.NoError(t, tree.Delete(key(0)))
			require.NoError(t, tree.Delete(key(99)))
			require.EqualValues(t, 13, tree.EstimatedKeys(), "after deleting a present and an absent key")
			require.NoError(t, tree.Flush())
			require.EqualValues(t, 13, tree.EstimatedKeys(), "after a flush")
		}
		require.NoError(t, tree.Close())
		tree = open(t, o)
		require.EqualValues(t, 13, tree.EstimatedKeys(), "after a restart")
		require.NoError(t, tree.Compact(t.Context()))
		fill(t, tree, 1, 13)
		require.EqualValues(t, 13, tree.EstimatedKeys(), "after a compaction and overwrites")

		dot := vclock.Dot{Stamp: 1, Actor: 1}
		deadline := time.Now().Add(time.Second).UnixMilli()
		require.NoError(t, tree.Apply([]Record{{Token: 1, Key: key(50), Min: dot, Max: dot, Kind: Value, Deadline: deadline}}))
		require.EqualValues(t, 14, tree.EstimatedKeys())
		time.Sleep(time.Second)
		require.EqualValues(t, 13, tree.EstimatedKeys(), "after an expiry")
	})
}

package lsm

import (
	"crypto/rand"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

func TestScanReadsOnlyTheSlicesThatItReaches(t *testing.T) {
	const runs, keysPerRun = 3, 500
	synctest.Test(t, func(t *testing.T) {
		var reads atomic.Int64
		fsys := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpRead {
				reads.Add(1)
			}
			return nil
		})
		tree := open(t, &Options{FS: fsys, Slices: 8, pick: neverPick})
		defer tree.Close()
		for run := range runs {
			for i := range keysPerRun {
				require.NoError(t, tree.Put(key(run*keysPerRun+i), nil))
			}
			require.NoError(t, tree.Flush())
		}
		var tokens []uint64
		for r, err := range tree.Scan(0, math.MaxUint64) {
			require.NoError(t, err)
			tokens = append(tokens, r.Token)
		}
		require.Len(t, tokens, runs*keysPerRun)
		require.IsIncreasing(t, tokens)

		synctest.Wait()
		reads.Store(0)
		for _, err := range tree.Scan(0, math.MaxUint64) {
			require.NoError(t, err)
			break
		}
		require.EqualValues(t, runs, reads.Load())
	})
}

func TestScanMergesSlicesWithUnequalRuns(t *testing.T) {
	const sliceCount, keys = 8, 1000
	const droppedLo, droppedHi = 5 << 60, 9 << 60
	tree := open(t, &Options{FS: vfs.NewMem(1), Slices: sliceCount, pick: neverPick})
	defer tree.Close()
	runsBySlice := [sliceCount]byte{1, 4, 2, 3, 3, 0, 5, 1}
	want := map[uint64]byte{}
	for run := range slices.Max(runsBySlice[:]) {
		for i := 0; i < keys; i += int(run) + 1 {
			token := Token(key(i))
			if run < runsBySlice[tree.sliceIndex(token)] {
				require.NoError(t, tree.Put(key(i), []byte{run}))
				want[token] = run
			}
		}
		require.NoError(t, tree.Flush())
	}
	require.NoError(t, tree.DropRange(droppedLo, droppedHi))
	maps.DeleteFunc(want, func(token uint64, _ byte) bool { return droppedLo <= token && token <= droppedHi })

	var tokens []uint64
	for r, err := range tree.Scan(0, math.MaxUint64) {
		require.NoError(t, err)
		require.Equal(t, []byte{want[r.Token]}, r.Value)
		tokens = append(tokens, r.Token)
	}
	require.Equal(t, slices.Sorted(maps.Keys(want)), tokens)
}

func TestPagedScanReadsLargeValuesWhenItReachesThem(t *testing.T) {
	const keys, keysPerPage, largeBytes = 400, 10, 1 << 20
	synctest.Test(t, func(t *testing.T) {
		largeReads := 0
		fsys := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && op.Len >= largeBytes {
				largeReads++
			}
			return nil
		})
		tree := open(t, &Options{FS: fsys, Slices: 2, pick: neverPick})
		defer tree.Close()
		want := map[uint64][]byte{}
		// Large values replace small and large ones, and a small value replaces a large one.
		for _, run := range []struct{ from, to, size int }{{0, keys, 1}, {0, 4, largeBytes}, {3, 6, largeBytes}, {0, 1, 2}} {
			for i := run.from; i < run.to; i++ {
				value := make([]byte, run.size)
				rand.Read(value)
				require.NoError(t, tree.Put(key(i), value))
				want[Token(key(i))] = value
			}
			require.NoError(t, tree.Flush())
		}
		synctest.Wait()
		largeReads = 0

		var tokens []uint64
		var from uint64
		for range keys / keysPerPage {
			for r, err := range tree.Scan(from, math.MaxUint64) {
				require.NoError(t, err)
				require.Equal(t, want[r.Token], r.Value)
				tokens = append(tokens, r.Token)
				from = r.Token + 1
				if len(tokens)%keysPerPage == 0 {
					break
				}
			}
		}
		require.Equal(t, slices.Sorted(maps.Keys(want)), tokens)
		require.Equal(t, 7, largeReads)
	})
}

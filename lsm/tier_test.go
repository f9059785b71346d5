package lsm

import (
	"context"
	"io/fs"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/vfs"
)

// tiered are small options of a tree whose bottoms are cold.
func tiered(fs vfs.FS) *Options {
	o := small(fs)
	o.ColdDir, o.ColdBottom, o.Slices, o.CacheBytes = "cold", true, defaultSlices, -1
	return o
}

const tierKeys, tierValue = 3000, 500

// overwrite writes n values, a memtable's worth in a second: first to the keys that c lacks, then
// to random ones. It gives the highest share of the tables' bytes that was hot between two of those.
func overwrite(t *testing.T, tree *Tree, c content, n int) (hot float64) {
	random := rand.New(rand.NewPCG(uint64(n), tree.Metrics().Flushes))
	for i := range n {
		k := key(len(c))
		if len(c) == tierKeys {
			k = key(random.IntN(tierKeys))
		}
		value := incompressible(random.Int(), tierValue)
		c[string(k)] = string(value)
		require.NoError(t, tree.Put(k, value))
		if i%100 == 99 {
			time.Sleep(time.Second)
			m := tree.Metrics()
			hot = max(hot, float64(m.HotBytes)/float64(max(m.TableBytes, 1)))
		}
	}
	return hot
}

func hotShare(tree *Tree) float64 {
	m := tree.Metrics()
	return float64(m.HotBytes) / float64(m.TableBytes)
}

// TestColdBottomShare: under uniform overwrites about a tenth is hot, also where merges are done in
// pieces. No table is written twice to get to the cold directory.
func TestColdBottomShare(t *testing.T) {
	effort.Long(t)
	for piece, most := range map[uint64]float64{pieceBytes: 0.12, testPiece: 0.15} {
		synctest.Test(t, func(t *testing.T) {
			o := tiered(vfs.NewMem(1))
			o.pieceBytes = piece
			tree, c := open(t, o), content{}
			defer tree.Close()
			overwrite(t, tree, c, tierKeys)
			before := tree.Metrics()
			require.Less(t, overwrite(t, tree, c, tierKeys), most)
			m := tree.Metrics()
			require.Zero(t, m.MovedTables)
			require.Less(t, m.CompactedBytes-before.CompactedBytes, 8*(m.FlushedBytes-before.FlushedBytes))
			requireValues(t, "", c, tree)
		})
	}
}

// TestColdBottomThrottles: writers are throttled most before a quarter of the data is hot, with room
// left for the flushes that are under way.
func TestColdBottomThrottles(t *testing.T) {
	runs := []compaction.Run{{Bytes: 21}, {Level: compaction.Bottom, Bytes: 100}}
	require.Equal(t, 1.0, compaction.Pressure([][]compaction.Run{runs}, maxRuns, compaction.Conditions{Cold: true}))
}

// TestColdBottomFaults tries every fault while cold bottoms and hot runs become new cold bottoms.
func TestColdBottomFaults(t *testing.T) {
	effort.Long(t)
	options := func(fs vfs.FS) *Options {
		o := tiered(fs)
		o.Slices, o.pick = 2, neverPick
		return o
	}
	disk := vfs.NewMem(1)
	tree := open(t, options(disk))
	c := fill(t, tree, 0, 120)
	require.NoError(t, tree.Compact(t.Context()))
	c = c.plus(fill(t, tree, 200, 20))
	for i := range 20 {
		delete(c, string(key(i)))
		require.NoError(t, tree.Delete(key(i)))
	}
	require.NoError(t, tree.Flush())
	require.NoError(t, tree.Close())
	x := ordeal{
		disk: disk.CrashSynced(), options: options,
		act:   func(tree *Tree) error { return tree.Compact(context.Background()) },
		check: func(t testing.TB, at string, tree *Tree, _ bool) { requireValues(t, at, c, tree) },
	}
	require.Positive(t, x.full(t))
	cuts, _ := x.cuts(t)
	require.Positive(t, cuts)
	require.Positive(t, x.syncs(t))
}

// TestColdBottomOutage: while the cold volume is full, failing or gone, writes go on. Afterwards
// nothing is lost, and the bottoms are cold again.
func TestColdBottomOutage(t *testing.T) {
	effort.Long(t)
	writes := func(op vfs.Op) bool { return op.Kind == vfs.OpCreate || op.Kind == vfs.OpWrite }
	for name, x := range map[string]struct {
		hits func(vfs.Op) bool
		err  error
	}{
		"full":       {writes, vfs.ErrNoSpace},
		"read-only":  {func(op vfs.Op) bool { return op.Kind.Changes() }, fs.ErrPermission},
		"not synced": {func(op vfs.Op) bool { return op.Kind.Syncs() }, vfs.ErrInjected},
		"gone":       {func(vfs.Op) bool { return true }, fs.ErrNotExist},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var out atomic.Bool
				disk := vfs.NewMem(1)
				o := tiered(vfs.Faulty(disk, func(op vfs.Op) error {
					if out.Load() && strings.HasPrefix(op.Name, "cold/") && op.Kind != vfs.OpClose && x.hits(op) {
						return x.err
					}
					return nil
				}))
				o.MaxOpenFiles = 4
				tree, c := open(t, o), content{}
				defer tree.Close()
				overwrite(t, tree, c, tierKeys)
				out.Store(true)
				overwrite(t, tree, c, tierKeys)
				time.Sleep(2 * coldEvery)
				require.Greater(t, hotShare(tree), 0.25)
				require.False(t, tree.Refuses())
				crashed := disk.CrashSynced()

				out.Store(false)
				time.Sleep(2 * coldEvery)
				require.Less(t, hotShare(tree), 0.1)
				requireValues(t, "when it is back", c, tree)

				again := open(t, tiered(crashed))
				defer again.Close()
				requireValues(t, "after a crash", c, again)
			})
		})
	}
}

// TestColdBottomSwitched: the option moves the bottoms that are there, and can be taken back.
func TestColdBottomSwitched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o, c := tiered(vfs.NewMem(1)), content{}
		for _, on := range []bool{false, true, false} {
			o.ColdBottom = on
			tree := open(t, o)
			if !on {
				overwrite(t, tree, c, tierKeys)
			}
			time.Sleep(2 * coldEvery)
			if on {
				require.Less(t, hotShare(tree), 0.1)
			} else {
				require.Zero(t, tree.Metrics().ColdBytes)
			}
			requireValues(t, "", c, tree)
			require.NoError(t, tree.Close())
		}
		o.ColdDir, o.ColdBottom = "", true
		_, err := Open("other", o)
		require.ErrorIs(t, err, ErrInvalid)
	})
}

package lsm

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"math/rand/v2"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/vfs"
)

// cooling are small options of a tree whose tables are cold a millisecond after
// they were written, and begin to move as soon as it is open.
func cooling(fs vfs.FS) *Options {
	o := isolating(fs)
	o.ColdDir, o.ColdAfter = "cold", time.Millisecond
	o.Now = func() time.Time { return time.Unix(2_000_000_000, 0) }
	return o
}

// keepYoung keeps the tables of a bottomDisk from moving until age is called.
func keepYoung(o *Options) (age func()) {
	var old atomic.Bool
	later := o.Now
	o.Now = func() time.Time {
		if old.Load() {
			return later()
		}
		return bottomTime
	}
	return func() { old.Store(true) }
}

var coldHome = coldDir("cold", small(nil).Identity)

// bottomTime is when the records of a bottomDisk were written.
var bottomTime = time.Unix(1_900_000_000, 0)

// bottomDisk gives a closed tree of which all is in bottom runs, a range dropped,
// but for some keys in the log.
func bottomDisk(t testing.TB) (*vfs.Mem, content) {
	disk := vfs.NewMem(1)
	o := small(disk)
	o.Now = func() time.Time { return bottomTime }
	tree := open(t, o)
	c := fill(t, tree, 0, 120)
	require.NoError(t, tree.Compact(context.Background()))
	require.NoError(t, tree.DropRange(quarter/2, quarter))
	c = c.without(quarter/2, quarter).plus(fill(t, tree, 200, 20))
	require.NoError(t, tree.Close())
	return disk.CrashSynced(), c
}

// TestCold tries every fault while tables move to the cold directory.
func TestCold(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	disk, c := bottomDisk(t)
	x := ordeal{
		disk: disk, options: cooling,
		act: func(tree *Tree) error {
			tree.pacer.activity.timer.Stop() // at rest the table with the dropped range is trimmed, and hot again
			return tree.moveColdTables()
		},
		check: func(t testing.TB, at string, tree *Tree, done bool) {
			tree.pacer.activity.timer.Stop()
			c.exactly(t, at, tree)
			m := tree.Metrics()
			require.Equal(t, m.TableBytes, m.HotBytes+m.ColdBytes)
			if done {
				require.Equal(t, 2, m.ColdTables, at)
			}
		},
		after: func(t testing.TB, at string, disk *vfs.Mem, done bool) {
			disk = disk.CrashSynced()
			tree, err := Open("db", cooling(disk))
			require.NoError(t, err, at)
			tree.pacer.activity.timer.Stop()
			require.NoError(t, tree.moveColdTables(), at)
			require.Len(t, filesOf(t, disk, coldHome, ".table"), 2, at)
			require.NoError(t, tree.Checkpoint("copy"), at)
			require.NoError(t, tree.Compact(context.Background()), at) // from the cold, to the hot
			c.exactly(t, at, tree)
			require.NoError(t, tree.Close(), at)
			report, err := CheckFS(disk, "db", "cold")
			require.NoError(t, err, at)
			require.Empty(t, report.Problems, at)
			require.NotContains(t, strings.Join(report.Orphans, " "), ".table", at)
			c.restored(t, at, disk, "copy")
		},
	}
	x.run(t)
}

// TestColdFull fills one of the volumes while tables should move. Reads go on, and
// writes too where it is the cold one; when there is room the tables move.
func TestColdFull(t *testing.T) {
	for what, of := range map[string]string{"cold": "cold/", "hot": "db/"} {
		synctest.Test(t, func(t *testing.T) {
			disk, c := bottomDisk(t)
			var full atomic.Bool
			o := cooling(vfs.Faulty(disk, func(op vfs.Op) error {
				if (op.Kind == vfs.OpCreate || op.Kind == vfs.OpWrite) && strings.HasPrefix(op.Name, of) && full.Load() {
					return vfs.ErrNoSpace
				}
				return nil
			}))
			age := keepYoung(o)
			tree := open(t, o)
			full.Store(true)
			age()
			time.Sleep(3 * coldCheckInterval)
			synctest.Wait()
			require.Zero(t, tree.Metrics().ColdTables, what)
			c.exactly(t, what, tree)
			err := tree.Put(key(300), []byte("v"))
			if of == "cold/" {
				require.NoError(t, err)
				c[string(key(300))] = "v"
			} else {
				require.ErrorIs(t, err, ErrNoSpace)
			}
			full.Store(false)
			time.Sleep(2 * coldCheckInterval)
			synctest.Wait()
			require.Equal(t, 2, tree.Metrics().ColdTables, what)
			c.exactly(t, what, tree)
			require.NoError(t, tree.Close())
			require.Empty(t, filesOf(t, disk, "cold", ".table"))
			require.Len(t, filesOf(t, disk, coldHome, ".table"), 2, "no half copies")
		})
	}
}

// TestColdMissing opens a tree without the cold directory that it needs, and with
// one from which a table is gone.
func TestColdMissing(t *testing.T) {
	disk, c := bottomDisk(t)
	tree := open(t, cooling(disk))
	tree.pacer.activity.timer.Stop() // at rest the table with the dropped range is trimmed
	require.NoError(t, tree.moveColdTables())
	dropped := slices.Collect(maps.Keys(tree.manifest.State().Dropped))
	require.Len(t, dropped, 1)
	require.NoError(t, tree.Close())

	_, err := Open("db", isolating(disk))
	require.ErrorIs(t, err, ErrInvalid)
	require.ErrorContains(t, err, "ColdDir")
	o := cooling(disk)
	o.ColdDir = "elsewhere"
	_, err = Open("db", o)
	require.ErrorIs(t, err, ErrInvalid)
	require.ErrorContains(t, err, "elsewhere")
	_, err = CheckFS(disk, "db")
	require.ErrorIs(t, err, ErrInvalid)

	require.NoError(t, disk.Remove(path.Join(coldHome, base.TableName(dropped[0]))))
	o = cooling(disk)
	o.Isolate = false
	_, err = Open("db", o)
	require.ErrorIs(t, err, ErrCorrupt)
	report, err := CheckFS(disk, "db", "cold")
	require.NoError(t, err)
	require.Len(t, report.Problems, 1)
	tree = open(t, cooling(disk))
	require.Len(t, tree.Damaged(), 2, "both sides of what was dropped before")
	require.Positive(t, c.truthful(t, "", tree))
	require.NoError(t, tree.Close())
}

// TestColdDamage has a damaged table refuse to move, and one that is damaged where
// it is cold set aside there.
func TestColdDamage(t *testing.T) {
	disk, c := bottomDisk(t)
	hot := filesOf(t, disk, "db", ".table")
	require.NoError(t, disk.Corrupt(hot[0], 60, 1))
	o := cooling(disk)
	tree := open(t, o)
	tree.pacer.activity.timer.Stop()              // at rest the table with the dropped range is trimmed
	if err := tree.moveColdTables(); err != nil { // nil when the background met it before
		require.ErrorIs(t, err, ErrCorrupt)
	}
	require.NoError(t, tree.moveColdTables())
	require.NoError(t, tree.quarantineCorruptTables())
	require.NotEmpty(t, tree.Damaged())
	require.Equal(t, 1, tree.Metrics().ColdTables)
	require.Positive(t, c.truthful(t, "", tree))
	cold := filesOf(t, disk, coldHome, ".table")
	require.NoError(t, disk.Corrupt(cold[0], 60, 1))
	require.ErrorIs(t, tree.Scrub(context.Background()), ErrCorrupt)
	aside := filesOf(t, disk, coldHome, base.DamagedSuffix)
	for ; len(aside) == 0; aside = filesOf(t, disk, coldHome, base.DamagedSuffix) {
		runtime.Gosched() // the background may hold the version with it
		require.NoError(t, tree.discardUnusedTables())
	}
	require.Equal(t, []string{cold[0] + base.DamagedSuffix}, aside)
	require.NoError(t, tree.Close())
}

// TestColdSharing has two trees with one cold directory: neither takes the other's
// tables for leftovers.
func TestColdSharing(t *testing.T) {
	disk, c := bottomDisk(t)
	first := open(t, cooling(disk))
	require.NoError(t, first.moveColdTables())
	o := cooling(disk)
	var log strings.Builder
	o.Identity, o.Logger = [16]byte{9}, slog.New(slog.NewTextHandler(&log, nil))
	second, err := Open("second", o)
	require.NoError(t, err)
	d := content{}
	for i := range 10 {
		d[string(key(i))] = "second"
	}
	require.NoError(t, second.Apply(d.ordered(1)))
	require.NoError(t, second.Compact(context.Background()))
	require.NoError(t, second.moveColdTables())
	require.NoError(t, first.Close())
	require.NoError(t, second.Close())
	require.Contains(t, log.String(), "others="+path.Base(coldHome)+"\n", "the first may be lost, and its tables garbage")
	names, err := disk.List("cold")
	require.NoError(t, err)
	require.Len(t, names, 2, fmt.Sprint(names))
	first = open(t, cooling(disk))
	c.exactly(t, "first", first)
	require.Contains(t, filesOf(t, disk, path.Dir(coldHome), ""), coldHome)
	require.NoError(t, first.Close())
}

// TestColdUnmounted takes the cold volume away while the tree is open. That is no
// damage, and no directory is made in its place.
func TestColdUnmounted(t *testing.T) {
	disk, c := bottomDisk(t)
	var gone atomic.Bool
	var made atomic.Int64
	o := cooling(vfs.Faulty(disk, func(op vfs.Op) error {
		if gone.Load() && strings.HasPrefix(op.Name, "cold/") {
			if op.Kind == vfs.OpMkdirAll {
				made.Add(1)
			}
			return fs.ErrNotExist
		}
		return nil
	}))
	o.pick, o.MaxOpenFiles, o.CacheBytes = neverPick, 1, -1
	age := keepYoung(o)
	tree := open(t, o)
	tree.pacer.activity.timer.Stop() // at rest the table with the dropped range is trimmed
	v := tree.acquireVersion(0)
	for f := range v.tables() {
		f.walCopiesUntil = 7
	}
	tree.releaseVersion(v, 0)
	age()
	require.NoError(t, tree.moveColdTables())
	v = tree.acquireVersion(0)
	for f := range v.tables() {
		require.True(t, f.Cold)
		require.Equal(t, uint64(7), f.walCopiesUntil, "the log is the same as before")
	}
	tree.releaseVersion(v, 0)
	gone.Store(true)
	err := tree.Scrub(context.Background())
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.False(t, errors.Is(err, ErrCorrupt), fmt.Sprint(err))
	require.NoError(t, tree.quarantineCorruptTables())
	require.Empty(t, tree.Damaged())
	require.ErrorIs(t, tree.makeColdDir(), fs.ErrNotExist)
	require.Zero(t, made.Load())
	gone.Store(false)
	c.exactly(t, "mounted again", tree)
	require.NoError(t, tree.Close())
}

// TestColdLocked opens a copy of a directory, of the same identity, that shares the
// cold directory: not before the other is closed, whoever had it first.
func TestColdLocked(t *testing.T) {
	disk, _ := bottomDisk(t)
	require.NoError(t, disk.MkdirAll("copy"))
	for _, name := range filesOf(t, disk, "db", "") {
		f, err := disk.Create("copy/" + path.Base(name))
		require.NoError(t, err)
		_, err = f.WriteAt(contentOf(t, disk, name), 0)
		require.NoError(t, errors.Join(err, f.Close()))
	}
	o := cooling(disk)
	age := keepYoung(o)
	tree := open(t, o)
	tree.pacer.activity.timer.Stop() // at rest the table with the dropped range is trimmed
	o = cooling(disk)
	ageOther := keepYoung(o)
	other, err := Open("copy", o)
	require.NoError(t, err, "nothing is cold yet")
	age()
	require.NoError(t, tree.moveColdTables())
	ageOther()
	require.ErrorIs(t, other.moveColdTables(), ErrLocked)
	require.NoError(t, other.Close())
	_, err = Open("copy", cooling(disk))
	require.ErrorIs(t, err, ErrLocked)
	require.Len(t, filesOf(t, disk, coldHome, ".table"), 2)
	require.NoError(t, tree.Close())
	require.Empty(t, disk.Handles())
}

// TestRestoreBesideCold: a checkpoint opens under the identity that its tree had also where
// the cold tables of that are still there.
func TestRestoreBesideCold(t *testing.T) {
	o := small(vfs.NewMem(1))
	o.ColdDir, o.ColdAfter = "cold", time.Nanosecond
	tree := open(t, o)
	c := fill(t, tree, 0, 60)
	require.NoError(t, tree.Checkpoint("copy"))
	require.NoError(t, tree.Compact(t.Context()))
	require.Eventually(t, func() bool {
		require.NoError(t, tree.moveColdTables())
		return tree.Metrics().ColdTables > 0
	}, 10*time.Second, time.Millisecond)
	require.NoError(t, tree.Close())
	tree, err := Open("copy", o)
	require.NoError(t, err)
	c.exactly(t, "", tree)
	require.NoError(t, tree.Close())
}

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
	effort.SkipInQuickRun(t)
	for piece, most := range map[uint64]float64{chunkBytes: 0.12, testPiece: 0.15} {
		synctest.Test(t, func(t *testing.T) {
			o := tiered(vfs.NewMem(1))
			o.chunkBytes = piece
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
	require.Equal(t, 1.0, compaction.WritePressure([][]compaction.Run{runs}, maxRuns, compaction.PickOptions{Cold: true}))
}

// TestColdBottomFaults tries every fault while cold bottoms and hot runs become new cold bottoms.
func TestColdBottomFaults(t *testing.T) {
	effort.SkipInQuickRun(t)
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
	effort.SkipInQuickRun(t)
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
				time.Sleep(2 * coldCheckInterval)
				require.Greater(t, hotShare(tree), 0.25)
				require.False(t, tree.Refuses())
				crashed := disk.CrashSynced()

				out.Store(false)
				time.Sleep(2 * coldCheckInterval)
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
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		o, c := tiered(vfs.NewMem(1)), content{}
		for _, on := range []bool{false, true, false} {
			o.ColdBottom = on
			tree := open(t, o)
			if !on {
				overwrite(t, tree, c, tierKeys)
			}
			time.Sleep(2 * coldCheckInterval)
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

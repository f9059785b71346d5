package lsm

import (
	"errors"
	"iter"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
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

// manyBlocks gives the options of a tree whose tables have dozens of blocks, and that merges nothing by itself.
func manyBlocks(fs vfs.FS) *Options {
	o := small(fs)
	o.blockBytes, o.maxTableBytes, o.MemtableBytes, o.pick = 256, 16<<10, 1<<20, neverPick
	return o
}

// send gives an intake the tokens from lo to hi of a tree, in pages. It counts the records that came in blocks.
func send(from *Tree, in *Intake, lo, hi uint64, floor vclock.Dot, limit int) (inBlocks int, err error) {
	for done := false; !done && err == nil; {
		err = from.Export(Blocks{Lo: lo, Hi: hi, Floor: floor}, limit, func(got Blocks, rest iter.Seq2[Record, error]) error {
			n, err := in.AddBlocks(got)
			inBlocks, lo, done = inBlocks+n, got.Hi+1, got.Hi == hi
			for r, failed := range rest {
				if failed != nil || err != nil {
					return errors.Join(failed, err)
				}
				err = in.Add(r)
			}
			return err
		})
	}
	return inBlocks, err
}

func copyRange(from, to *Tree, lo, hi uint64, floor vclock.Dot, limit int) (inBlocks int, err error) {
	err = to.Import(func(in *Intake) (err error) {
		inBlocks, err = send(from, in, lo, hi, floor, limit)
		return err
	})
	return inBlocks, err
}

// TestExport compares with a model: a tree of several runs, with causal records, deletes and dropped
// ranges, is copied in ranges and pages of any size.
func TestExport(t *testing.T) {
	inBlocks, all := 0, 0
	for seed := range uint64(sized(200, 20, 4)) {
		random, w, m := rand.New(rand.NewPCG(seed, 5)), newWriter(seed, 600, 30), model{}
		o := manyBlocks(vfs.NewMem(seed))
		o.Slices, o.Horizon = 1<<random.IntN(3), func(uint64) vclock.Dot { return vclock.Dot{} }
		from, floor := open(t, o), unknownDot
		for run := range 1 + random.IntN(6) {
			require.NoError(t, from.Flush())
			var batch []Record
			for range 1500 >> run {
				r := w.record()
				if r.Kind != Causal { // few actors, as in a cluster
					r.Max.Actor = r.Max.Actor&3 + uint64(run%2)
					r.Min = r.Max
				}
				batch = append(batch, r)
			}
			m = m.with(batch)
			require.NoError(t, from.Apply(batch))
			if seed%4 == 1 && run == 1 {
				floor = vclock.Dot{Stamp: w.stamp + 100, Actor: math.MaxUint64}
			}
		}
		if seed%3 == 0 {
			gone := base.Span{Lo: random.Uint64() >> 1}
			gone.Hi = gone.Lo + 1<<58
			require.NoError(t, from.DropRange(gone.Lo, gone.Hi))
			maps.DeleteFunc(m, func(k string, _ vclock.Set) bool { return gone.Contains(Token([]byte(k))) })
		}

		other := manyBlocks(vfs.NewMem(seed))
		other.Horizon = o.Horizon
		to, cut := open(t, other), random.Uint64()
		for _, span := range []base.Span{{Lo: 0, Hi: cut}, {Lo: cut + 1, Hi: math.MaxUint64}} {
			n, err := copyRange(from, to, span.Lo, span.Hi, floor, 4000<<random.IntN(5))
			require.NoError(t, err, "seed %d", seed)
			inBlocks += n
			held := maps.Clone(m)
			maps.DeleteFunc(held, func(k string, _ vclock.Set) bool { return Token([]byte(k)) > span.Hi })
			held.require(t, to)
		}
		all += len(m)
		require.NoError(t, to.Close())
		to = open(t, other)
		m.require(t, to)
		require.NoError(t, to.Scrub(t.Context()))
		require.NoError(t, to.Compact(t.Context()))
		m.require(t, to)
		require.NoError(t, errors.Join(from.Close(), to.Close()))
	}
	require.Greater(t, inBlocks, all/4, "the test hardly tries blocks")
}

// twoRuns gives a tree with a bottom, and above it deletes and overwrites of a third.
func twoRuns(t testing.TB, keys int) (*Tree, content) {
	o := manyBlocks(vfs.NewMem(1))
	o.Now = func() time.Time { return time.UnixMilli(1_700_000_000_000) } // stamps decide where tables end
	tree := open(t, o)
	c := fill(t, tree, 0, keys)
	require.NoError(t, tree.Compact(t.Context()))
	fill(t, tree, 0, keys/4)
	for i := keys / 4; i < keys/3; i++ {
		require.NoError(t, tree.Delete(key(i)))
		c[string(key(i))] = "" // as a scan gives its tombstone
	}
	require.NoError(t, tree.Flush())
	t.Cleanup(func() { require.NoError(t, tree.Close()) })
	return tree, c
}

// TestImportKeepsRuns: a tree that is filled piece by piece gets one bottom, and is as large as the other.
func TestImportKeepsRuns(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	from, c := twoRuns(t, 12000)
	to := open(t, manyBlocks(vfs.NewMem(2)))
	inBlocks := 0
	for i := range uint64(8) {
		n, err := copyRange(from, to, i<<61, i<<61|(1<<61-1), unknownDot, 64<<10)
		require.NoError(t, err)
		inBlocks += n
	}
	require.Empty(t, c.diff(to))
	require.Greater(t, inBlocks, 15000)
	require.InEpsilon(t, from.Metrics().TableBytes, to.Metrics().TableBytes, 0.1)
	for _, runs := range to.version.Load().slices {
		bottoms := slices.DeleteFunc(slices.Clone(runs), func(r *run) bool { return r.level != compaction.Bottom })
		require.Len(t, bottoms, 1)
	}
	for range 4 { // what overlaps makes no bottom after bottom
		_, err := copyRange(from, to, 0, math.MaxUint64, unknownDot, 64<<10)
		require.NoError(t, err)
	}
	for _, runs := range to.version.Load().slices {
		bottoms := slices.DeleteFunc(slices.Clone(runs), func(r *run) bool { return r.level != compaction.Bottom })
		require.Len(t, bottoms, 2)
	}
	require.Empty(t, c.diff(to))
	require.NoError(t, to.Close())
}

// TestExportGoesOnInBlocks: the end of a slice, which is too short for blocks, does not turn the next one into records.
func TestExportGoesOnInBlocks(t *testing.T) {
	from, _ := twoRuns(t, 12000)
	to := open(t, manyBlocks(vfs.NewMem(2)))
	inBlocks, err := copyRange(from, to, from.sliceSpan(0).Hi, math.MaxUint64, unknownDot, 64<<10)
	require.NoError(t, err)
	require.Greater(t, inBlocks, 7000, "of the 8,000 records in the second slice")
	require.NoError(t, to.Close())
}

// TestImportFaults tries every fault while blocks come in. A value never comes without its delete.
func TestImportFaults(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	from, c := twoRuns(t, 900)
	disk := vfs.NewMem(1)
	require.NoError(t, open(t, manyBlocks(disk)).Close())
	x := ordeal{
		disk: disk.CrashSynced(), options: manyBlocks,
		act: func(tree *Tree) error {
			n, err := copyRange(from, tree, 0, math.MaxUint64, unknownDot, 64<<10)
			require.True(t, err != nil || n > 900)
			return err
		},
		check: func(t testing.TB, at string, tree *Tree, done bool) {
			whole := c
			if !done && whole.diff(tree) != "" {
				whole = content{}
			}
			require.Empty(t, whole.diff(tree), at)
		},
	}
	x.run(t)
}

func TestImportRefuses(t *testing.T) {
	from, _ := twoRuns(t, 900)
	var good Blocks
	require.NoError(t, from.Export(Blocks{Hi: math.MaxUint64, Floor: unknownDot}, 64<<10, func(got Blocks, _ iter.Seq2[Record, error]) error {
		good = got
		return nil
	}))
	flipped, short, newer := good, good, good
	flipped.Encoded = slices.Clone(good.Encoded)
	flipped.Encoded[len(good.Encoded)-9] ^= 1
	short.Encoded = good.Encoded[:len(good.Encoded)-1]
	newer.Floor = vclock.Dot{Stamp: 1}

	disk := vfs.NewMem(1)
	to := open(t, manyBlocks(disk))
	for what, bad := range map[string][]Blocks{"a wrong bit": {flipped}, "cut off": {short}, "above its floor": {newer}, "twice": {good, good}} {
		err := to.Import(func(in *Intake) error {
			for _, b := range bad {
				_, _ = in.AddBlocks(b) // the Import fails all the same
			}
			return nil
		})
		require.ErrorIs(t, err, ErrInvalid, what)
	}
	own := errors.New("the caller's")
	require.Equal(t, own, to.Import(func(in *Intake) error {
		_, err := in.AddBlocks(good)
		require.NoError(t, err)
		return own
	}))
	require.Empty(t, filesOf(t, disk, "db", ".table"))
	require.NoError(t, to.Put(key(1), nil))
	require.NoError(t, to.Close())
}

// TestExportDamaged: a wrong block is found by the tree that has it, and not passed on.
func TestExportDamaged(t *testing.T) {
	disk := vfs.NewMem(1)
	from, to := open(t, manyBlocks(disk)), open(t, manyBlocks(vfs.NewMem(2)))
	fill(t, from, 0, 900)
	require.NoError(t, from.Flush())
	require.NoError(t, disk.Corrupt(filesOf(t, disk, "db", ".table")[0], 1000, 1))
	_, err := copyRange(from, to, 0, math.MaxUint64, unknownDot, 64<<10)
	require.ErrorIs(t, err, ErrCorrupt)
	content{}.exactly(t, "", to)
	require.NoError(t, to.Close())
	_ = from.Close()
}

// TestIngestBulk: the flushes after a large Ingest are merged without it.
func TestIngestBulk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := small(vfs.NewMem(1))
		o.Slices, o.Compression, o.maxTableBytes = 1, NoCompression, 1<<20
		tree, c := open(t, o), content{}
		for i := range 2000 {
			c[string(key(i))] = strings.Repeat("v", 500)
		}
		require.NoError(t, tree.Ingest(slices.Values(c.ordered(1))))
		for i := range 2 * compaction.RunsPerTier {
			c = c.plus(fill(t, tree, 5000+i, 1))
			require.NoError(t, tree.Flush())
		}
		synctest.Wait()
		require.Less(t, tree.Metrics().CompactedBytes, tree.Metrics().IngestedBytes/10)
		c.exactly(t, "", tree)
		require.NoError(t, tree.Close())
	})
}

// TestIngestZstd: what an Ingest writes may become a bottom, and is compressed like one.
func TestIngestZstd(t *testing.T) {
	o := small(vfs.NewMem(1))
	o.Slices, o.Compression, o.ZstdBottom, o.pick = 1, NoCompression, true, neverPick
	tree, c := open(t, o), content{}
	for i := range 2000 {
		c[string(key(i))] = strings.Repeat("v", 500)
	}
	require.NoError(t, tree.Ingest(slices.Values(c.ordered(1))))
	require.Less(t, tree.Metrics().TableBytes, uint64(2000*500/4))
	c.exactly(t, "", tree)
	require.NoError(t, tree.Close())
}

// ReadMemory is like ReadToken, but never touches the disk or blocks. It returns certain == false if a table may
// hold more data for the key, or if the tree is closed. The record's value is appended to dst, and its key aliases
// the argument.
func (t *Tree) ReadMemory(token uint64, key, dst []byte) (r Record, found, certain bool) {
	l := t.lookups.Get().(*lookup)
	defer t.lookups.Put(l)
	v := t.acquireVersion(l.slot)
	if v == nil {
		return Record{}, false, false
	}
	defer t.releaseVersion(v, l.slot)
	certain = l.searchMemory(t, v, token, key)
	r = l.r
	found = l.found
	if found {
		n := len(dst)
		r.Key = key
		r.Value = append(dst, r.Value...)[n:]
	}
	l.r = Record{}
	return r, found, certain
}

// SubmitHere is like Submit, but under SyncEvery and SyncNever it usually applies the batch and calls done before
// returning. If the log is lagging, it behaves like Submit, which gives back-pressure to callers that wait for
// done.
func (t *Tree) SubmitHere(batch []Record, done func(error)) {
	tried, err := t.TryApply(batch)
	if tried {
		done(err)
	} else {
		t.Submit(batch, done)
	}
}

package lsm

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/internal/compaction"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// TestDeletedSpaceComesBack puts and deletes all keys. Nothing goes before the
// horizon has passed, and next to nothing stays afterwards, without any write.
func TestDeletedSpaceComesBack(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	synctest.Test(t, func(t *testing.T) {
		var horizon atomic.Uint64
		o := small(vfs.NewMem(1))
		o.Horizon = func(uint64) vclock.Dot { return vclock.Dot{Stamp: horizon.Load(), Actor: math.MaxUint64} }
		tree := open(t, o)
		const n = 5000
		stamp := uint64(0)
		apply := func(kind Kind, deadline int64, value []byte) {
			for i := range n {
				stamp++
				d := vclock.Dot{Stamp: stamp, Actor: 1}
				require.NoError(t, tree.Apply([]Record{{Token: Token(key(i)), Key: key(i), Kind: kind, Min: d, Max: d, Deadline: deadline, Value: value}}))
			}
			require.NoError(t, tree.Flush())
			synctest.Wait()
		}
		apply(Value, 0, make([]byte, 100))
		peak := tree.Metrics().TableBytes
		apply(Tombstone, 0, nil)
		peak = max(peak, tree.Metrics().TableBytes)
		tree.HorizonMoved()
		synctest.Wait()
		require.Zero(t, tree.Metrics().Purged, "a value may still arrive that is older than a tombstone")

		horizon.Store(stamp)
		tree.HorizonMoved()
		synctest.Wait()
		require.LessOrEqual(t, tree.Metrics().TableBytes, peak/100)
		require.Equal(t, uint64(n), tree.Metrics().Purged)

		// Values that expire are no different.
		stamp = 5 << stampShift
		apply(Value, 7, make([]byte, 100))
		require.Greater(t, tree.Metrics().TableBytes, peak/4)
		horizon.Store(8 << stampShift)
		tree.HorizonMoved()
		synctest.Wait()
		require.LessOrEqual(t, tree.Metrics().TableBytes, peak/100)

		// What cannot go, because a memtable holds something older, is not tried
		// again and again.
		tombstones := func(stamp uint64) {
			for i := range 100 {
				d := vclock.Dot{Stamp: stamp << stampShift, Actor: 1}
				require.NoError(t, tree.Apply([]Record{{Token: Token(key(i)), Key: key(i), Kind: Tombstone, Min: d, Max: d}}))
			}
		}
		tombstones(10)
		require.NoError(t, tree.Flush())
		tombstones(9)
		horizon.Store(11 << stampShift)
		tree.HorizonMoved()
		synctest.Wait()
		m := tree.Metrics()
		require.Equal(t, uint64(100), m.Tombstones)
		tree.HorizonMoved()
		synctest.Wait()
		require.Equal(t, m.Compactions, tree.Metrics().Compactions)
		require.NoError(t, tree.Flush())
		synctest.Wait()
		require.Zero(t, tree.Metrics().Records)
		require.NoError(t, tree.Close())
	})
}

// TestAwaitedHorizon: the horizon of some tokens comes later than that of those by
// which tables are judged. What was kept for it goes then, without any write.
func TestAwaitedHorizon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 5000
		var horizon, late atomic.Uint64
		o := small(vfs.NewMem(1))
		o.Horizon = func(token uint64) vclock.Dot {
			stamp := horizon.Load()
			if token>>56%16 == 5 {
				stamp = late.Load()
			}
			return vclock.Dot{Stamp: stamp, Actor: math.MaxUint64}
		}
		tree := open(t, o)
		for i := range n {
			d := vclock.Dot{Stamp: uint64(i + 1), Actor: 1}
			require.NoError(t, tree.Apply([]Record{{Token: Token(key(i)), Key: key(i), Kind: Tombstone, Min: d, Max: d}}))
		}
		require.NoError(t, tree.Flush())
		horizon.Store(n)
		tree.HorizonMoved()
		synctest.Wait()
		m := tree.Metrics()
		require.Greater(t, m.Records, uint64(n/32))
		require.Less(t, m.Records, uint64(n/2)) // more than the late ones, where one of them is what a table is judged by
		tree.HorizonMoved()
		synctest.Wait()
		require.Equal(t, m.Compactions, tree.Metrics().Compactions, "nothing has changed, and it is tried again")
		late.Store(n)
		tree.HorizonMoved()
		synctest.Wait()
		require.Zero(t, tree.Metrics().Records)
		require.NoError(t, tree.Close())
	})
}

// TestRest: what is above the bottom is merged into it when writers have gone
// quiet for a while.
func TestRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, small(vfs.NewMem(1)))
		fill := func(from, to int) {
			for i := from; i < to; i++ {
				require.NoError(t, tree.Put(key(i), make([]byte, 100)))
			}
			require.NoError(t, tree.Flush())
			synctest.Wait()
		}
		fill(0, 2000)
		require.NoError(t, tree.Compact(context.Background()))
		fill(0, 500)
		require.Equal(t, uint64(2500), tree.Metrics().Records)
		time.Sleep(idleAfter)
		synctest.Wait()
		require.Equal(t, uint64(2000), tree.Metrics().Records)
		require.NoError(t, tree.Close())
	})
}

// TestRuns: tables of a run do not overlap and all of them are found, also
// after reopening.
func TestRuns(t *testing.T) {
	disk := vfs.NewMem(1)
	tree := open(t, small(disk))
	require.NoError(t, tree.Put(key(0), key(0)))
	require.NoError(t, tree.Compact(context.Background()))
	require.Equal(t, MaxLevel, tree.Metrics().Levels[0].Level, "one flushed table is not yet what Compact promises")
	for i := range 3000 {
		require.NoError(t, tree.Put(key(i), key(i)))
	}
	require.NoError(t, tree.Compact(context.Background()))
	for range 2 {
		v := tree.acquireVersion(0)
		for _, s := range v.slices {
			require.Len(t, s, 1)
			require.Equal(t, uint8(compaction.Bottom), s[0].level)
			require.Greater(t, len(s[0].files), 3)
			for i, f := range s[0].files[1:] {
				require.Less(t, s[0].files[i].MaxToken, f.MinToken)
			}
		}
		tree.releaseVersion(v, 0)
		n := 0
		for r, err := range tree.Scan(0, math.MaxUint64) {
			require.NoError(t, err)
			require.Equal(t, r.Key, r.Value)
			n++
		}
		require.Equal(t, 3000, n)
		for i := range 3000 {
			requireGet(t, tree, key(i), string(key(i)))
		}
		require.NoError(t, tree.Close())
		tree = open(t, small(disk))
	}
	require.NoError(t, tree.Close())
}

// TestShortLives opens and closes a tree again and again without ever flushing:
// the log stays within its allotment, and nothing is lost.
func TestShortLives(t *testing.T) {
	disk := vfs.NewMem(1)
	o := small(disk)
	for i := range 30 {
		tree := open(t, o)
		for j := range i {
			requireGet(t, tree, key(j), "v")
		}
		require.NoError(t, tree.Put(key(i), []byte("v")))
		require.NoError(t, tree.Close())
		names, err := disk.List("db")
		require.NoError(t, err)
		logs := 0
		for _, name := range names {
			if strings.HasSuffix(name, ".log") {
				logs++
			}
		}
		require.LessOrEqual(t, logs, defaultMaxMemtables+2)
	}
}

// TestFilterBits: the filter of a bottom has somewhat less than the mean bits a key, and
// that of a small run above it more.
func TestFilterBits(t *testing.T) {
	disk := vfs.NewMem(1)
	o := small(disk)
	o.MemtableBytes, o.maxTableBytes, o.Slices, o.Compression, o.pick = 4<<20, 4<<20, 1, NoCompression, neverPick
	tree := open(t, o)
	fill := func(keys int) {
		for i := range keys {
			require.NoError(t, tree.Put(key(i), make([]byte, 100)))
		}
		require.NoError(t, tree.Flush())
	}
	// bits are those of the newest table.
	bits := func() float64 {
		f := tree.version.Load().slices[0][0].files[0]
		b := contentOf(t, disk, f.name())
		footer := b[len(b)-40:] // begins with where filter and index do
		return 8 * float64(binary.LittleEndian.Uint64(footer[8:])-binary.LittleEndian.Uint64(footer)) / float64(f.Count)
	}
	fill(5000)
	require.InDelta(t, 10, bits(), 0.2, "alone")
	require.NoError(t, tree.Compact(t.Context()))
	require.InDelta(t, 8.7, bits(), 0.2, "the bottom")
	fill(100)
	require.Greater(t, bits(), 10.5, "above it")
	require.NoError(t, tree.Close())
}

const testPiece = 32 << 10

// pieceOptions are those of a tree of one slice that merges in small pieces. It notes the most
// bytes that one compaction has written.
func pieceOptions(fs vfs.FS, most *atomic.Uint64) *Options {
	return &Options{FS: fs, MemtableBytes: 64 << 10, Slices: 1, CacheBytes: -1, maxTableBytes: testPiece / 4, chunkBytes: testPiece,
		Events: &EventListener{Compacted: func(i CompactionInfo) { most.Store(max(most.Load(), i.WrittenBytes)) }}}
}

// requireRunsApart requires that no two tables of a run overlap.
func requireRunsApart(t *testing.T, tree *Tree) {
	for _, runs := range tree.version.Load().slices {
		for _, r := range runs {
			for i := 1; i < len(r.files); i++ {
				require.Less(t, r.files[i-1].MaxToken, r.files[i].MinToken)
			}
		}
	}
}

// TestPiecesUnderWrites: a tree that is filled, overwritten and half deleted has all that it should,
// few runs and little waste, and no compaction was large. Pieces write hardly more than whole merges.
func TestPiecesUnderWrites(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const keys, size = 2000, 500
	written := map[uint64]uint64{}
	for _, piece := range []uint64{testPiece, chunkBytes} {
		synctest.Test(t, func(t *testing.T) {
			var most atomic.Uint64
			o := pieceOptions(vfs.NewMem(1), &most)
			o.chunkBytes = piece
			tree, c, random := open(t, o), content{}, rand.New(rand.NewPCG(1, 1))
			defer tree.Close()
			for n := range 3 * keys {
				i := n
				if n >= keys {
					i = random.IntN(keys)
				}
				value := incompressible(n, size)
				c[string(key(i))] = string(value)
				require.NoError(t, tree.Put(key(i), value))
				if n%100 == 0 {
					time.Sleep(time.Second)
					requireRunsApart(t, tree)
					require.LessOrEqual(t, tree.Metrics().MaxRuns, 20)
					require.Less(t, tree.Metrics().TableBytes, uint64(2.2*keys*size))
				}
			}
			written[piece] = tree.Metrics().CompactedBytes
			for i := range keys / 2 {
				delete(c, string(key(i)))
				require.NoError(t, tree.Delete(key(i)))
			}
			time.Sleep(10 * time.Minute)
			requireValues(t, "at rest", c, tree)
			require.Less(t, tree.Metrics().TableBytes, uint64(1.6*keys/2*size))
			require.Less(t, most.Load(), 3*piece)
		})
	}
	require.Less(t, written[testPiece], written[chunkBytes]*5/4)
}

// TestPiecesGoOn: a merge needs room for a piece only. After a power cut at any point nothing is
// lost, no deleted key is back, and the merge does not begin anew.
func TestPiecesGoOn(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys, size = 1000, 500
	synctest.Test(t, func(t *testing.T) {
		var most atomic.Uint64
		disk, c := vfs.NewMem(1), content{}
		o := pieceOptions(disk, &most)
		o.MemtableBytes, o.pick = 4<<20, neverPick
		tree := open(t, o)
		for pass := range 2 {
			for i := range keys {
				if value := incompressible(pass*keys+i, size); pass == 1 && i%10 == 0 {
					delete(c, string(key(i)))
					require.NoError(t, tree.Delete(key(i)))
				} else {
					c[string(key(i))] = string(value)
					require.NoError(t, tree.Put(key(i), value))
				}
			}
			if pass == 0 {
				require.NoError(t, tree.Compact(t.Context()))
			}
		}
		require.NoError(t, tree.Flush())
		require.NoError(t, tree.Close())

		cuts := newCutter(disk, map[finding]bool{})
		tables := func(disk *vfs.Mem) (bytes int64) {
			for _, name := range filesOf(t, disk, "db", ".table") {
				info, err := disk.Stat(name)
				require.NoError(t, err)
				bytes += info.Size
			}
			return bytes
		}
		before := tables(disk)
		cuts.running.Store(true)
		tree = open(t, pieceOptions(vfs.Faulty(disk, cuts.cut), &most))
		time.Sleep(time.Minute)
		cuts.running.Store(false)
		all := tree.Metrics().CompactedBytes
		require.Less(t, tables(disk), before*6/10)
		require.NoError(t, tree.Close())

		outcomes := cuts.mu.outcomes
		require.Greater(t, len(outcomes), 100)
		for i := 0; i < len(outcomes); i += len(outcomes) / sized(100, 30, 12) {
			cut := outcomes[i]
			require.Less(t, tables(cut.disk), before+3*testPiece, cut.at)
			again := open(t, pieceOptions(cut.disk, &most))
			requireValues(t, cut.at, c, again)
			time.Sleep(time.Minute)
			requireValues(t, cut.at, c, again)
			requireRunsApart(t, again)
			if i > len(outcomes)*2/3 {
				require.Less(t, again.Metrics().CompactedBytes, all*2/3, cut.at)
			}
			require.NoError(t, again.Close())
		}
	})
}

// TestPiecesOverSmallBottom: much data comes at once above a bottom of one table, in all its tokens
// or in a few. No piece can take that table whole, and yet all ends in one run.
func TestPiecesOverSmallBottom(t *testing.T) {
	for _, shift := range []int{0, 6} {
		t.Run(fmt.Sprint(shift), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var most atomic.Uint64
				tree := open(t, pieceOptions(vfs.NewMem(1), &most))
				defer tree.Close()
				c, more := content{}, content{}
				for i := range 10 {
					c[string(key(i))] = "v"
					require.NoError(t, tree.Put(key(i), []byte("v")))
				}
				require.NoError(t, tree.Compact(t.Context()))
				for i := 10; len(more) < 1000; i++ {
					if shift == 0 || Token(key(i))>>(64-shift) == 1<<(shift-1) {
						more[string(key(i))] = string(incompressible(i, 500))
					}
				}
				require.NoError(t, tree.Ingest(slices.Values(more.ordered(1))))
				time.Sleep(time.Minute)
				c.plus(more).exactly(t, "merged", tree)
				requireRunsApart(t, tree)
				m := tree.Metrics()
				require.Less(t, most.Load(), uint64(3*testPiece))
				require.Less(t, m.CompactedBytes, 2*m.IngestedBytes)
				require.Less(t, m.SpaceAmplification(), 1.12)
			})
		})
	}
}

// requireValues requires that a scan finds these values, and else only tombstones.
func requireValues(t testing.TB, at string, c content, tree *Tree) {
	n := 0
	for r, err := range tree.Scan(0, math.MaxUint64) {
		require.NoError(t, err, at)
		if want, ok := c[string(r.Key)]; r.Kind != Tombstone {
			require.True(t, ok && want == string(r.Value), "%s: key %s", at, r.Key)
			n++
		}
	}
	require.Equal(t, len(c), n, at)
}

// TestUnprovenKeptApart: while the horizon stands still, merges go on, and a scan above it reads
// only what was written since. That holds where most tokens are other nodes', and have no horizon.
// Once it moves, all is merged.
func TestUnprovenKeptApart(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	const keys, since = 4000, 600
	for _, piece := range []uint64{chunkBytes, testPiece} {
		synctest.Test(t, func(t *testing.T) {
			var horizon atomic.Uint64
			owned := func(token uint64) bool { return token>>56%4 == 1 }
			o := small(vfs.NewMem(1))
			o.MemtableBytes, o.chunkBytes = 4<<20, piece
			o.Horizon = func(token uint64) vclock.Dot {
				if !owned(token) {
					return vclock.Dot{}
				}
				return vclock.Dot{Stamp: horizon.Load(), Actor: math.MaxUint64}
			}
			tree, c := open(t, o), content{}
			defer tree.Close()
			var all [][]byte
			for i := 0; len(all) < keys; i++ {
				if owned(Token(key(i))) {
					all = append(all, key(i))
				}
			}
			write := func(stamp uint64, keys [][]byte) {
				for i, k := range keys {
					dot, value := vclock.Dot{Stamp: stamp, Actor: 1}, incompressible(i+int(stamp)<<12, 100)
					c[string(k)] = string(value)
					require.NoError(t, tree.Apply([]Record{{Token: Token(k), Key: k, Min: dot, Max: dot, Kind: Value, Value: value}}))
				}
				require.NoError(t, tree.Flush())
			}
			write(1, all)
			require.NoError(t, tree.Compact(t.Context()))
			horizon.Store(2)
			write(2, all[:keys/7]) // enough for a merge at rest
			for i := 0; i < since; i += since / 15 {
				write(3, all[keys/2+i:][:since/15])
			}
			before := tree.Metrics().CompactedBytes
			time.Sleep(time.Minute)
			require.Greater(t, tree.Metrics().CompactedBytes-before, uint64(keys*100/4), "the bottoms were merged")
			require.Less(t, tree.Metrics().MaxRuns, 10)
			read := 0
			for _, err := range tree.ScanAbove(0, math.MaxUint64, vclock.Dot{Stamp: 2, Actor: math.MaxUint64}) {
				require.NoError(t, err)
				read++
			}
			require.Equal(t, since, read)
			requireValues(t, "apart", c, tree)

			horizon.Store(3)
			tree.HorizonMoved()
			time.Sleep(time.Minute)
			require.Less(t, tree.Metrics().SpaceAmplification(), 1.1)
			requireValues(t, "merged", c, tree)
		})
	}
}

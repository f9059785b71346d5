package lsm

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
)

const testPiece = 32 << 10

// pieceOptions are those of a tree of one slice that merges in small pieces. It notes the most
// bytes that one compaction has written.
func pieceOptions(fs vfs.FS, most *atomic.Uint64) *Options {
	return &Options{FS: fs, MemtableBytes: 64 << 10, Slices: 1, CacheBytes: -1, maxTableBytes: testPiece / 4, pieceBytes: testPiece,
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
	const keys, size = 2000, 500
	written := map[uint64]uint64{}
	for _, piece := range []uint64{testPiece, pieceBytes} {
		synctest.Test(t, func(t *testing.T) {
			var most atomic.Uint64
			o := pieceOptions(vfs.NewMem(1), &most)
			o.pieceBytes = piece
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
	require.Less(t, written[testPiece], written[pieceBytes]*5/4)
}

// TestPiecesGoOn: a merge needs room for a piece only. After a power cut at any point nothing is
// lost, no deleted key is back, and the merge does not begin anew.
func TestPiecesGoOn(t *testing.T) {
	effort.Long(t)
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

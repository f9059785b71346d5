package lsm

import (
	"math"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

const documents, documentBytes = 2000, 2000

// A documentTree is a settled tree of about 30 memtables, in simulated time.
type documentTree struct {
	*Tree
	t         *testing.T
	disk      *vfs.Mem
	random    *rand.Rand
	bytesRead atomic.Int64 // from tables
}

func runWithDocuments(t *testing.T, name string, test func(*testing.T, *documentTree)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			d := &documentTree{t: t, disk: vfs.NewMem(1), random: rand.New(rand.NewPCG(1, 1))}
			countReads := func(op vfs.Op) error {
				if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
					d.bytesRead.Add(op.Len)
				}
				return nil
			}
			horizon := func(uint64) vclock.Dot { return vclock.Dot{Stamp: vclock.NewStamp(time.Now().Add(-time.Second))} }
			d.Tree = open(t, &Options{
				FS: vfs.Faulty(d.disk, countReads), MemtableBytes: 128 << 10, Slices: 4, Shards: 1, Horizon: horizon,
				chunkBytes: 256 << 10, maxTableBytes: 64 << 10,
			})
			defer func() { require.NoError(t, d.Close()) }()
			for i := range documents {
				d.put(i, documentBytes, 0)
			}
			time.Sleep(time.Minute)
			test(t, d)
		})
	})
}

func (d *documentTree) put(i, size int, ttl time.Duration) {
	putRandom(d.t, d.Tree, string(key(i)), size, ttl)
}

// overwrite replaces n random documents, with a pause after each burst. It returns the table bytes written per byte.
func (d *documentTree) overwrite(n, burst int, pause time.Duration) float64 {
	before := d.Metrics()
	for range n / burst {
		for range burst {
			d.put(d.random.IntN(documents), documentBytes, 0)
		}
		time.Sleep(pause)
		d.HorizonMoved()
	}
	after := d.Metrics()
	return float64(after.FlushedBytes+after.CompactedBytes-before.FlushedBytes-before.CompactedBytes) / float64(n*documentBytes)
}

// relativeSize returns the size of the tables as a multiple of the original documents.
func (d *documentTree) relativeSize() float64 {
	return float64(d.Metrics().TableBytes) / (documents * documentBytes)
}

func TestLightWritesCostLikeHeavyWrites(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for name, c := range map[string]struct {
		burst int
		pause time.Duration
	}{
		"steady": {1, 200 * time.Millisecond},
		"rare":   {1, 20 * time.Second},
		"bursts": {100, 10 * time.Minute},
	} {
		runWithDocuments(t, name, func(t *testing.T, d *documentTree) {
			d.overwrite(documents/2, 10, 50*time.Millisecond)
			heavy := d.overwrite(documents, 10, 50*time.Millisecond)
			d.overwrite(documents/2, c.burst, c.pause)
			light := d.overwrite(documents, c.burst, c.pause)
			t.Logf("write amplification: %.1f heavy, %.1f light; size %.2f", heavy, light, d.relativeSize())
			require.Less(t, light, 1.5*heavy)
			require.Less(t, d.relativeSize(), 1.7)

			// Rare writes need up to 20 minutes to end a pause, and a stop is stopFactor times as long.
			time.Sleep((stopFactor + 1) * 20 * time.Minute)
			require.Less(t, d.relativeSize(), 1.15, "the tree settles once writes have stopped")
		})
	}
}

func TestLightWritesStillFreeSpace(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for name, remove := range map[string]func(d *documentTree, i int){
		"deleted": func(d *documentTree, i int) { require.NoError(d.t, d.Delete(key(i))) },
		"shrunk":  func(d *documentTree, i int) { d.put(i, 1, 0) },
		"expired": func(d *documentTree, i int) { d.put(i, documentBytes, 20*time.Second) },
	} {
		runWithDocuments(t, name, func(t *testing.T, d *documentTree) {
			for i := range documents * 2 / 5 {
				remove(d, i)
			}
			d.overwrite(90, 1, time.Second)
			require.False(t, d.shouldSettle())
			require.Less(t, d.relativeSize(), 0.9, "0.64 is live, a quarter may be garbage, and 0.03 was overwritten")
		})
	}
	runWithDocuments(t, "deleted while others grow", func(t *testing.T, d *documentTree) {
		const growing = documents / 4
		for i := range growing {
			d.put(documents+i, 1, 0)
		}
		require.NoError(t, d.Compact(t.Context()))
		for i := range growing {
			d.put(documents+i, documentBytes, 0)
			time.Sleep(time.Second)
		}
		for i := range documents * 2 / 5 {
			require.NoError(t, d.Delete(key(i)))
		}
		d.overwrite(90, 1, time.Second)
		require.False(t, d.shouldSettle())
		require.Less(t, d.relativeSize(), 1.2, "0.9 is live, and a quarter may be garbage")
	})
	runWithDocuments(t, "dropped", func(t *testing.T, d *documentTree) {
		d.overwrite(60, 1, time.Second)
		before := d.relativeSize()
		require.NoError(t, d.DropRanges(func(yield func(lo, hi uint64) bool) {
			const width = math.MaxUint64 / 256
			for i := uint64(0); i < 256 && yield(i*width, i*width+width/6); i++ {
			}
		}))
		d.overwrite(30, 1, time.Second)
		require.False(t, d.shouldSettle())
		require.Less(t, d.relativeSize(), 0.9*before)
	})
}

func TestFillingVolumeCompactsEarly(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	runWithDocuments(t, "light writes", func(t *testing.T, d *documentTree) {
		forCompaction, _ := d.checkSpaceNow()
		d.disk.SetCapacity(d.disk.Used() + forCompaction + documents*documentBytes*2/5)
		for range 20 {
			d.overwrite(documents/20, 1, 200*time.Millisecond)
			require.Less(t, d.relativeSize(), 1.3)
		}
	})
}

func TestSmallTreeStaysSmallUnderLightWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, valueBytes = 600, 20_000
		disk := vfs.NewMem(1)
		tree := open(t, &Options{FS: disk, MemtableBytes: defaultMemtableBytes})
		defer func() { require.NoError(t, tree.Close()) }()
		for i := range keys {
			putRandom(t, tree, string(key(i)), valueBytes, 0)
		}
		time.Sleep(time.Minute)
		var peak int64
		for i := range keys {
			putRandom(t, tree, string(key(i)), valueBytes, 0)
			time.Sleep(time.Second / 2)
			peak = max(peak, disk.Used()-int64(tree.Metrics().TableBytes))
		}
		require.Less(t, peak, int64(2*keys*valueBytes), "the space of the WAL and the reserve")
	})
}

func TestMustFreeSpaceThresholds(t *testing.T) {
	for _, c := range []struct {
		needed, growth int64
		want           bool
	}{
		{799, 10, false},
		{801, 10, true},
		{700, 149, false},
		{700, 151, true},
	} {
		require.Equal(t, c.want, mustFreeSpace(c.needed, c.growth, 1000), "%+v", c)
	}
}

func TestStopDetectorThresholds(t *testing.T) {
	var d stopDetector
	for treeBytes, enough := range map[uint64]uint64{0: 16 << 10, 4 << 20: 64 << 10, 1 << 30: 256 << 10} {
		require.False(t, d.hasResumed(enough-1, treeBytes))
		require.True(t, d.hasResumed(enough, treeBytes))
	}
	const treeBytes = 4000
	for _, step := range []struct {
		name   string
		now    time.Duration
		logged uint64
		extra  time.Duration
	}{
		{"a pause of 10 s", 10 * time.Second, 500, 40 * time.Second},
		{"a shorter pause", 12 * time.Second, 1000, 40 * time.Second},
		{"the first pause is forgotten", 13 * time.Second, 1001, 8 * time.Second},
		{"a bulk load", time.Minute, 3000, 0},
	} {
		require.Equal(t, minStopTime+step.extra, d.endPause(step.now, step.logged, treeBytes), step.name)
	}
}

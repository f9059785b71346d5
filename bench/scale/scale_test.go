package scale

import (
	"encoding/binary"
	"flag"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/base/scalemodel"
	"example.com/kvstore/lsm"
	"example.com/kvstore/lsm/vfs"
)

var (
	memtables = flag.Int("memtables", 32, "size of the data, in memtables")
	fillTime  = flag.Duration("fill", time.Second, "simulated time in which overwrites fill a memtable")
	coarse    = flag.Uint64("coarse", 1, "factor by which tables and chunks are larger than to scale")
)

const (
	divisor         = 1024
	valueBytes      = 1000
	putsPerMemtable = 64
)

type model struct {
	t     *testing.T
	tree  *lsm.Tree
	noise *rand.ChaCha8
}

// runPhase writes the given number of memtables, one per interval, and logs what that cost. It returns the share of
// the time under write pressure.
func (m *model) runPhase(name string, steps int, interval time.Duration, nextKey func() uint64) float64 {
	var runs, maxRuns, pressed int
	var maxBytes uint64
	value := make([]byte, valueBytes)
	before := m.tree.Metrics()
	after := before
	for range steps {
		for range putsPerMemtable {
			_, _ = m.noise.Read(value)
			require.NoError(m.t, m.tree.Put(binary.BigEndian.AppendUint64(nil, nextKey()), value))
		}
		time.Sleep(interval)
		synctest.Wait()
		after = m.tree.Metrics()
		runs += after.MaxRuns
		maxRuns = max(maxRuns, after.MaxRuns)
		maxBytes = max(maxBytes, after.TableBytes)
		if scalemodel.WritePressure(m.tree) > 0 {
			pressed++
		}
	}
	amplification := 1 + float64(after.CompactedBytes-before.CompactedBytes)/float64(after.FlushedBytes-before.FlushedBytes)
	space := float64(maxBytes) / float64(*memtables) / (putsPerMemtable * valueBytes)
	share := float64(pressed) / float64(steps)
	m.t.Logf("%-9s write amplification %.1f, peak space %.2f, runs in the fullest slice %.0f (at most %d), under pressure %.1f %%",
		name, amplification, space, float64(runs)/float64(steps), maxRuns, 100*share)
	return share
}

// TestScaleModel fills a tree and overwrites random keys. Compactions take no simulated time apart from their pauses,
// so they keep up, and writers should not be limited.
func TestScaleModel(t *testing.T) {
	require.GreaterOrEqual(t, *memtables, 8, "set -memtables to at least 8")
	require.True(t, 1 <= *coarse && *coarse <= divisor, "set -coarse to a number from 1 to %d", divisor)
	synctest.Test(t, func(t *testing.T) {
		o := &lsm.Options{FS: vfs.NewMem(1), MemtableBytes: 64 << 20 / divisor, Shards: 1, Compression: lsm.NoCompression}
		scalemodel.Shrink(o, divisor / *coarse)
		tree, err := lsm.Open("model", o)
		require.NoError(t, err)
		defer func() { require.NoError(t, tree.Close()) }()
		m := &model{t: t, tree: tree, noise: rand.NewChaCha8([32]byte{})}

		var keys uint64
		m.runPhase("fill", *memtables, time.Second, func() uint64 {
			keys++
			return keys - 1
		})
		randomKey := func() uint64 { return m.noise.Uint64() % keys }
		m.runPhase("warm-up", *memtables/2, *fillTime, randomKey)
		require.Less(t, m.runPhase("overwrite", *memtables/2, *fillTime, randomKey), 0.05)
	})
}

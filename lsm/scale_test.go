package lsm

import (
	"encoding/binary"
	"flag"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
)

// The scale model stands for a large tree. Memtables, tables and compaction chunks have 1/1,024 of their default sizes,
// so 1 GiB of data forms the same levels and runs as 1 TiB. The model runs in memory and in simulated time. It counts
// bytes and runs, and says nothing about latency.
//
//	go test -tags=system ./lsm -v -run TestScaleModel -scale.memtables 512 -scale.fill 1m                  # 32 GiB, light writes
//	go test -tags=system ./lsm -v -run TestScaleModel -scale.memtables 16384 -scale.coarse 16 -timeout 1h  # 1 TiB, heavy writes
//
// Each manifest edit takes time in proportion to the number of tables. The flag -scale.coarse shortens a large run, by
// making tables and chunks larger than to scale.
var (
	scaleMemtables = flag.Int("scale.memtables", 32, "size of the data, in memtables")
	scaleFillTime  = flag.Duration("scale.fill", time.Second, "simulated time in which overwrites fill a memtable")
	scaleCoarse    = flag.Uint64("scale.coarse", 1, "factor by which tables and chunks are larger than to scale")
)

const (
	scaleDivisor         = 1024
	scaleValueBytes      = 1000
	scalePutsPerMemtable = 64
)

type scaleModel struct {
	t     *testing.T
	tree  *Tree
	noise *rand.ChaCha8
}

// runPhase writes the given number of memtables, one per interval, and logs what that cost. It returns the share of
// the time under write pressure.
func (m *scaleModel) runPhase(name string, steps int, interval time.Duration, nextKey func() uint64) float64 {
	var runs, maxRuns, pressed int
	var maxBytes uint64
	value := make([]byte, scaleValueBytes)
	before := m.tree.Metrics()
	after := before
	for range steps {
		for range scalePutsPerMemtable {
			_, _ = m.noise.Read(value)
			require.NoError(m.t, m.tree.Put(binary.BigEndian.AppendUint64(nil, nextKey()), value))
		}
		time.Sleep(interval)
		synctest.Wait()
		after = m.tree.Metrics()
		runs += after.MaxRuns
		maxRuns = max(maxRuns, after.MaxRuns)
		maxBytes = max(maxBytes, after.TableBytes)
		if m.tree.pacer.compactionPressure() > 0 {
			pressed++
		}
	}
	amplification := 1 + float64(after.CompactedBytes-before.CompactedBytes)/float64(after.FlushedBytes-before.FlushedBytes)
	space := float64(maxBytes) / float64(*scaleMemtables) / (scalePutsPerMemtable * scaleValueBytes)
	share := float64(pressed) / float64(steps)
	m.t.Logf("%-9s write amplification %.1f, peak space %.2f, runs in the fullest slice %.0f (at most %d), under pressure %.1f %%",
		name, amplification, space, float64(runs)/float64(steps), maxRuns, 100*share)
	return share
}

// TestScaleModel fills a tree and overwrites random keys. Compactions take no simulated time apart from their pauses,
// so they keep up, and writers should not be limited.
func TestScaleModel(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	require.GreaterOrEqual(t, *scaleMemtables, 8, "set -scale.memtables to at least 8")
	require.True(t, 1 <= *scaleCoarse && *scaleCoarse <= scaleDivisor, "set -scale.coarse to a number from 1 to %d", scaleDivisor)
	synctest.Test(t, func(t *testing.T) {
		o := &Options{FS: vfs.NewMem(1), MemtableBytes: 64 << 20 / scaleDivisor, Shards: 1, Compression: NoCompression}
		tableDivisor := scaleDivisor / *scaleCoarse
		o.maxTableBytes = maxTableBytes / tableDivisor
		o.chunkBytes = chunkBytes / tableDivisor
		tree, err := Open("model", o)
		require.NoError(t, err)
		defer func() { require.NoError(t, tree.Close()) }()
		m := &scaleModel{t: t, tree: tree, noise: rand.NewChaCha8([32]byte{})}

		var keys uint64
		m.runPhase("fill", *scaleMemtables, time.Second, func() uint64 {
			keys++
			return keys - 1
		})
		randomKey := func() uint64 { return m.noise.Uint64() % keys }
		m.runPhase("warm-up", *scaleMemtables/2, *scaleFillTime, randomKey)
		require.Less(t, m.runPhase("overwrite", *scaleMemtables/2, *scaleFillTime, randomKey), 0.05)
	})
}

package lsm

import (
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/table"
	"example.com/kvstore/lsm/vfs"
)

// TestFiltersShareMemory: with room for half of the filters, few tables are read in vain, no filter is
// loaded again and again, and all are whole once there is room.
func TestFiltersShareMemory(t *testing.T) {
	const runs, keys, gets = 4, 20_000, 1000
	tree := open(t, &Options{FS: vfs.NewMem(1), Sync: SyncNever, MemtableBytes: 8 << 20, CacheBytes: -1, Slices: 1, pick: neverPick})
	defer func() { require.NoError(t, tree.Close()) }()
	for i := range runs * keys {
		require.NoError(t, tree.Put(key(i), []byte("v")))
		if (i+1)%keys == 0 {
			require.NoError(t, tree.Flush())
		}
	}
	m := &tree.metadata
	allow := func(shares int64) {
		m.mu.Lock()
		m.limit = m.mu.outlines + m.mu.upper[0][table.WholeFilter]*shares/table.WholeFilter
		m.trimLocked()
		tree.releaseAll(m.unlock()...)
	}
	inVain := func() float64 { // for each table above the oldest
		before := tree.stats.falsePositives.Load()
		for i := range gets {
			requireGet(t, tree, key(i), "v")
		}
		return float64(tree.stats.falsePositives.Load()-before) / gets / (runs - 1)
	}

	allow(9)
	require.Less(t, inVain(), 0.2)
	settled := tree.Metrics()
	require.LessOrEqual(t, settled.MetadataBytes, m.limit)
	require.Positive(t, settled.LeftOutBytes)
	require.Greater(t, inVain(), 0.03)
	require.Equal(t, settled.Evicted, tree.Metrics().Evicted)

	allow(0)
	require.InDelta(t, 1, inVain(), 0.01)
	allow(9)
	inVain()
	allow(4 * table.WholeFilter)
	require.Less(t, inVain(), 0.03)
	require.Zero(t, tree.Metrics().LeftOutBytes)
}

// TestIngestedBottomRanksLast: it is written as a flush is, but its filters must not push out theirs.
func TestIngestedBottomRanksLast(t *testing.T) {
	o := small(vfs.NewMem(1))
	o.Slices, o.Compression, o.pick = 1, NoCompression, neverPick
	tree := open(t, o)
	defer func() { require.NoError(t, tree.Close()) }()
	require.NoError(t, tree.Ingest(func(yield func(Record) bool) {
		r := Record{Key: []byte("key"), Kind: Value, Value: make([]byte, 5*tree.o.MemtableBytes)}
		r.Token, r.Min.Stamp, r.Max.Stamp = Token(r.Key), 1, 1
		yield(r)
	}))
	m := &tree.metadata
	m.mu.Lock()
	defer m.mu.Unlock()
	require.Zero(t, m.mu.upper[0])
	require.Empty(t, m.mu.parts[0])
}

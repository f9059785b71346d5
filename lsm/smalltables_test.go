package lsm

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// countingTableReads gives a file system that counts the reads of tables.
func countingTableReads(reads *atomic.Int64) vfs.FS {
	return vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
			reads.Add(1)
		}
		return nil
	})
}

// TestSmallTablesAreCheap: on a volume with few IOPS and in a small container, flushes make many small tables. Each is
// loaded with one read, and its filter and index take no more memory than they need.
func TestSmallTablesAreCheap(t *testing.T) {
	var reads atomic.Int64
	tree := open(t, &Options{FS: countingTableReads(&reads), MemoryBytes: 4 << 20})
	defer func() { require.NoError(t, tree.Close()) }()
	for i := range 200 {
		require.NoError(t, tree.Put(fmt.Append(nil, "key", i), []byte("value")))
	}
	require.NoError(t, tree.Flush())
	m := tree.Metrics()
	require.Positive(t, m.OpenTables)
	require.EqualValues(t, m.OpenTables, reads.Load())
	require.Less(t, m.MetadataBytes, int64(m.OpenTables)*2<<10)
}

// TestFirstGetAfterOpenIsCheap checks that a get waits for one read to load a small table, and one for its block.
func TestFirstGetAfterOpenIsCheap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reads atomic.Int64
		o := &Options{FS: countingTableReads(&reads), MemoryBytes: 4 << 20}
		tree := open(t, o)
		require.NoError(t, tree.Put([]byte("key"), []byte("value")))
		require.NoError(t, tree.Flush())
		require.NoError(t, tree.Close())

		tree = open(t, o)
		defer func() { require.NoError(t, tree.Close()) }()
		synctest.Wait()
		reads.Store(0)
		requireGet(t, tree, []byte("key"), "value")
		require.EqualValues(t, 2, reads.Load())
	})
}

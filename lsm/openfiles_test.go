package lsm

import (
	"context"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/vfs"
)

// TestOpenFilesStay does all that makes, moves and removes files where one that is open
// stays: on Windows.
func TestOpenFilesStay(t *testing.T) {
	defer func(before int64) { manifest.MinRewriteBytes = before }(manifest.MinRewriteBytes)
	manifest.MinRewriteBytes = 1 << 10 // so that it is written anew many times
	disk := vfs.Windows(vfs.NewMem(1))
	options := func() *Options {
		o := isolating(disk)
		o.MaxOpenFiles = 3 // tables are closed and opened again
		o.ColdDir, o.ColdAfter = "cold", time.Nanosecond
		return o
	}
	c := content{}
	for range 3 {
		tree := open(t, options())
		for i := range 2000 {
			k := key(i)
			require.NoError(t, tree.Put(k, k))
			c[string(k)] = string(k)
			if i%500 == 0 {
				require.NoError(t, tree.Flush())
				c.exactly(t, "open", tree)
			}
		}
		more := content{"more": "v", "and": "w"}
		require.NoError(t, tree.Ingest(slices.Values(more.ordered(1<<40))))
		c = c.plus(more)
		require.NoError(t, tree.Compact(context.Background()))
		c.exactly(t, "compacted", tree)
		require.NoError(t, tree.moveCold())
		require.NoError(t, tree.Scrub(context.Background()))
		require.NoError(t, tree.DropRange(0, 0))
		require.NoError(t, tree.failure())
		require.NoError(t, tree.Close())
	}
	tree := open(t, options())
	require.NoError(t, tree.Checkpoint("copy"))
	require.NoError(t, tree.Backup(context.Background(), "backup"))
	require.NoError(t, tree.Close())
	c.restored(t, "checkpoint", disk, "copy")
	c.restored(t, "backup", disk, "backup")
	report, err := CheckFS(disk, "db", "cold")
	require.NoError(t, err)
	require.Empty(t, report.Problems)
}

// TestEvictedTableIsClosed: a table that was closed to make room for another, and waits for
// readers that may be in it, is closed before its file is removed.
func TestEvictedTableIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, _ := damagedDisk(t, 60)
		o := small(vfs.Windows(disk))
		o.MaxOpenFiles, o.pick = 1, neverPick
		tree := open(t, o)
		synctest.Wait()                    // until the background has let go of the tables
		in := tree.metadata.grace.enter(0) // a reader
		for i := 0; len(tree.metadata.mu.going) == 0; i++ {
			_, _, err := tree.Get(key(i))
			require.NoError(t, err)
		}
		leave(in)
		require.NoError(t, tree.DropRange(0, math.MaxUint64))
		synctest.Wait()
		require.NoError(t, tree.sweep())
		require.NoError(t, tree.failure())
		require.Empty(t, filesOf(t, disk, "db", ".table"))
		require.NoError(t, tree.Close())
	})
}

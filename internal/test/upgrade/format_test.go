//go:build system || invariants

package upgrade

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

func statusOf(c *kvtest.Cluster, i int) kvstore.Status {
	c.T.Helper()
	s, err := c.Node(i).DB().Status(c.T.Context())
	require.NoError(c.T, err)
	return s
}

// directoryFormat reads the version in the header of a directory's manifest.
func directoryFormat(t testing.TB, disk vfs.FS, dir string) int {
	f, err := disk.Open(store.DataDir(dir) + "/manifest")
	require.NoError(t, err)
	defer f.Close()
	var version [1]byte
	_, err = f.ReadAt(version[:], 8)
	require.NoError(t, err)
	return int(version[0])
}

// checkFormat wants these nodes to know a format, and their directories to have it.
func checkFormat(c *kvtest.Cluster, format int, nodes ...int) {
	c.T.Helper()
	for _, i := range nodes {
		await(c, fmt.Sprint("format ", format, " at node ", i), func() bool { return statusOf(c, i).Format >= format })
		require.Equal(c.T, format, statusOf(c, i).Format)
		require.Equal(c.T, format, directoryFormat(c.T, c.Node(i).Disk(), "/node"), "directory of node %d", i)
	}
}

func putKey(c *kvtest.Cluster, i int, key string) {
	c.T.Helper()
	_, err := c.Node(i).Put(c.T.Context(), key, []byte(key))
	require.NoError(c.T, err)
}

func checkKey(c *kvtest.Cluster, i int, key string) {
	c.T.Helper()
	it, err := c.Node(i).Get(c.T.Context(), key)
	require.NoError(c.T, err)
	require.Equal(c.T, key, string(it.Value))
}

// A new cluster has format 4 at once, forms without a move, and keeps the format when it grows.
func TestNewClusterHasNewestFormat(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Spares: 1}, func(c *kvtest.Cluster) {
		c.Settle()
		checkFormat(c, 4, 0, 1, 2)
		formed := statusOf(c, 0)
		require.LessOrEqual(c.T, formed.Epoch, uint64(3), "one epoch for each node")
		require.NotContains(c.T, formed.String(), "format")

		putKey(c, 0, "before")
		c.Restart(3)
		c.Settle()
		await(c, "the end of the move", func() bool { return statusOf(c, 3).Change == nil })
		checkFormat(c, 4, 0, 1, 2, 3)
		checkKey(c, 3, "before")
	})
}

// A restored node stamps above what its source had stamped or promised, even where no record shows
// that any more and the clock was put back.
func TestRestoredStampsGrow(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster) {
		t, ctx, disk := c.T, c.T.Context(), c.Node(0).Disk()
		token, err := c.Node(0).Put(ctx, "lock", nil, kvstore.IfAbsent, kvstore.TTL(time.Second))
		require.NoError(t, err)
		await(c, "the purge", func() bool {
			require.NoError(t, probe.Flush(c.Node(0).DB()))
			require.NoError(t, probe.Compact(c.Node(0).DB()))
			held, err := probe.LocalRecords(c.Node(0).DB())
			require.NoError(t, err)
			return len(held) == 0
		})
		c.Stop(0)
		require.NoError(t, kvstore.Restore("/restored", []string{"/node"}, &kvstore.RestoreOptions{FS: disk}))
		db, err := kvstore.Open("/restored", &kvstore.Options{FS: disk, MemoryBytes: 8 << 20, Clock: func() time.Time { return time.Now().Add(-time.Hour) }})
		require.NoError(t, err)
		defer db.Close()
		next, err := db.Put(ctx, "lock", nil, kvstore.IfAbsent)
		require.NoError(t, err)
		require.True(t, probe.WallTimeOfVersion(next).After(probe.WallTimeOfVersion(token)))
	})
}

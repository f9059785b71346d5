//go:build (system || invariants) && unix

package upgrade

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
)

// testArchivedCluster performs a rolling upgrade of an archiving cluster under load. The archive must have no gap,
// and a restore must contain the writes from before, during and after the upgrade.
func testArchivedCluster(t *testing.T, before, after build) {
	dir, nodes := t.TempDir(), smallCluster(t, 3)
	for _, n := range nodes {
		n.Archive = dir
	}
	startAll(t, nodes, before)
	all := []contents{fill(t, nodes[0], "old")}
	awaitArchived(t, dir)

	finish := load(t, nodes)
	for _, n := range nodes {
		roll(t, nodes, after, n)
		all = append(all, fill(t, n, "upgraded "+n.ID))
	}
	finish()
	require.Empty(t, awaitArchived(t, dir).Gaps)
	counted := nodes[0].must(t, question{Do: "counted", Key: "writers"}).Count
	for _, n := range nodes {
		n.stop(t)
	}

	restored := &node{Dir: t.TempDir(), ID: "restored", Memory: 32 << 20, Partitions: 4, RestoreFrom: dir}
	startAll(t, []*node{restored}, after)
	for _, c := range all {
		c.check(t, restored)
	}
	require.Equal(t, counted, restored.must(t, question{Do: "counted", Key: "writers"}).Count)
	restored.stop(t)
}

// awaitArchived waits until the archive in dir passes its check and has all writes so far.
func awaitArchived(t *testing.T, dir string) (found backup.Contents) {
	t.Helper()
	now := time.Now()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		a, err := backup.Open(t.Context(), kvstore.DirBucket(dir), archiveKeys)
		require.NoError(c, err)
		found, err = a.Check(t.Context())
		require.NoError(c, err)
		reached, err := a.At(time.Time{}).Reached(t.Context())
		require.NoError(c, err)
		require.True(c, reached.After(now), "it reaches only %v", reached)
	}, 3*time.Minute, 500*time.Millisecond)
	return found
}

//go:build system || invariants

package upgrade

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// holesFixture has the disks and the archive of three members of version 0.4.0. Their bucket was away for a minute.
// When their buffers were full they put the keys "missing 0" to "missing 69" and "overwritten", and deleted the key "deleted".
// The archive has none of that, and claims the times since.
const holesFixture = "testdata/holes/0.4.0.zip"

func TestHolesOfAnArchiveAreFoundAndMendedOnce(t *testing.T) {
	var archive *kvstore.Archive
	bucket := loadBucket(t, holesFixture)
	kvtest.Run(t, 2, archiveOptions(&archive), func(c *kvtest.Cluster) {
		t, ctx := c.T, c.T.Context()
		compare := func() (map[string]string, error) {
			a, err := backup.Open(ctx, bucket, archiveKeys)
			require.NoError(t, err)
			_, err = a.Check(ctx)
			require.NoError(t, err)
			differing := map[string]string{}
			_, err = a.Compare(ctx, c.Node(0).DB(), &backup.CompareOptions{Differs: func(d backup.Difference) { differing[d.Key] = d.Why }})
			return differing, err
		}
		bases := func() []string {
			return slices.DeleteFunc(slices.Sorted(maps.Keys(bucket.Objects())), func(name string) bool { return !strings.Contains(name, "-base-") })
		}
		time.Sleep(time.Hour) // virtual time starts anew, before the stamps of the fixture
		sim.LoadDisks(c, holesFixture)
		restartAll(c)
		differing, err := compare()
		require.ErrorIs(t, err, kvstore.ErrDataLoss)
		require.NotContains(t, err.Error(), "Restore", "the cluster is sound")
		require.Len(t, differing, 72)
		require.Contains(t, differing["missing 69"], "the archive lacks")
		require.Contains(t, differing["overwritten"], "the cluster another")
		require.Contains(t, differing["deleted"], "that is deleted")

		archive = &kvstore.Archive{Bucket: bucket, Keys: archiveKeys}
		restart := func() {
			stopAll(c)
			restartAll(c)
			time.Sleep(time.Minute)
		}
		restart()
		_, err = compare()
		require.NoError(t, err)
		mended := bases()
		restart()
		require.Equal(t, mended, bases())
	})
}

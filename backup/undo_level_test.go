package backup_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// Undo takes no level, so its caller could not lower a default such as All.
func TestUndoNeedsOnlyAMajority(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	withArchive(t, func(c *kvtest.Cluster, bucket *kvtest.Bucket) {
		ctx := c.T.Context()
		must := require.New(c.T)
		kv := c.Client(&client.Options{Write: kvstore.All})
		version, err := kv.Put(ctx, "k/deleted", []byte("good"))
		must.NoError(err)
		time.Sleep(time.Minute)
		since := time.Now()
		time.Sleep(time.Second)
		must.NoError(kv.Delete(ctx, "k/deleted", kvstore.Replaces(version)))
		_, err = kv.Put(ctx, "k/added", []byte("bad"))
		must.NoError(err)
		time.Sleep(time.Second)
		until := time.Now()
		time.Sleep(time.Minute)
		c.Stop(2)

		a, err := backup.Open(ctx, bucket, nil)
		must.NoError(err)
		done, err := a.Undo(ctx, kv, since, until, kvstore.Prefix("k/"))
		must.NoError(err)
		must.ElementsMatch([]backup.Undone{{Key: "k/deleted", Action: backup.Restored}, {Key: "k/added", Action: backup.Deleted}}, done)
	})
}

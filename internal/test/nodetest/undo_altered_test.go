//go:build system || invariants

package nodetest

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
)

func TestUndoSkipsOnlyAnAlteredGroupKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		bucket := new(kvtest.Bucket)
		db, err := kvstore.Open("", &kvstore.Options{Archive: &kvstore.Archive{Bucket: bucket, Unencrypted: true}})
		require.NoError(t, err)
		defer db.Close()
		now := func() time.Time {
			time.Sleep(time.Second)
			defer time.Sleep(time.Second)
			return time.Now()
		}
		whole := kvstore.Group("g").Key("a")
		altered := whole + "x"
		version, err := db.Put(ctx, whole, []byte("v"))
		require.NoError(t, err)
		require.NoError(t, probe.StoreLocally(db, altered, []byte("v"), version.Clock().Max().Stamp))
		since := now()
		require.NoError(t, db.Delete(ctx, whole))
		require.NoError(t, db.Delete(ctx, altered))
		until := now()

		a, err := backup.Open(ctx, bucket, nil)
		require.NoError(t, err)
		done, err := a.Undo(ctx, db, since, until, kvstore.Prefix(whole[:1]))
		require.NoError(t, err)
		actions := map[string]backup.Action{}
		for _, u := range done {
			actions[u.Key] = u.Action
		}
		require.Equal(t, map[string]backup.Action{whole: backup.Restored, altered: backup.Skipped}, actions)
	})
}

package backup_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/kvtest"
)

func TestUndo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, bucket, g := t.Context(), new(kvtest.Bucket), kvstore.Group("carts")
		db, err := kvstore.Open("", &kvstore.Options{Archive: &kvstore.Archive{Bucket: bucket, Unencrypted: true}})
		require.NoError(t, err)
		defer db.Close()
		put := func(value string, ttl kvstore.PutOption, names ...string) {
			for _, name := range names {
				_, err := db.Put(ctx, g.Key(name), []byte(value), ttl)
				require.NoError(t, err)
			}
		}
		now := func() time.Time {
			time.Sleep(time.Second)
			defer time.Sleep(time.Second)
			return time.Now()
		}
		put("good", nil, "kept", "overwritten", "deleted", "mended", "dropped", "expired since", "touched")
		put("good", kvstore.TTL(time.Hour), "expiring")
		expires := time.Now().Add(time.Hour)
		since := now()
		put("bad", nil, "overwritten", "new", "mended", "dropped", "expiring")
		put("bad", kvstore.TTL(1500*time.Millisecond), "expired since")
		require.NoError(t, db.Delete(ctx, g.Key("deleted")))
		require.NoError(t, db.Touch(ctx, g.Key("touched"), time.Minute))
		require.NoError(t, db.Counter(g.Key("counter")).Add(ctx, 1))
		_, err = db.Put(ctx, "outside", nil)
		require.NoError(t, err)
		until := now()
		put("better", nil, "mended")
		require.NoError(t, db.Delete(ctx, g.Key("dropped")))

		a, err := backup.Open(ctx, bucket, nil)
		require.NoError(t, err)
		planned, err := a.PlanUndo(ctx, db, since, until, g)
		require.NoError(t, err)
		done, err := a.Undo(ctx, db, since, until, g)
		require.NoError(t, err)
		require.Equal(t, planned, done)
		got := map[string]string{}
		for _, u := range done {
			it, _ := db.Get(ctx, u.Key)
			if it.Name() == "counter" {
				it.Value = nil
			}
			got[it.Name()] = string(u.Action) + " " + string(it.Value)
			require.Equal(t, it.Name() == "expiring", it.Expires.Equal(expires))
		}
		require.Equal(t, map[string]string{"overwritten": "restored good", "deleted": "restored good", "expiring": "restored good", "touched": "restored good",
			"expired since": "restored good", "new": "deleted ", "mended": "skipped better", "dropped": "skipped ", "counter": "skipped "}, got)
		again, err := a.Undo(ctx, db, since, until, g)
		require.NoError(t, err)
		require.Len(t, again, 3, "only the skipped keys are left")

		_, err = a.Undo(ctx, db, since, until, kvstore.Prefix(""))
		require.ErrorIs(t, err, kvstore.ErrInvalid)
		_, err = a.Undo(ctx, db, since.Add(-time.Hour), until, g)
		require.ErrorIs(t, err, kvstore.ErrDataLoss)
		time.Sleep(5 * time.Minute)
		bucket.SetFaults(kvtest.BucketFaults{Full: true})
		put("bad", nil, "kept")
		_, err = a.Undo(ctx, db, until, now(), g)
		require.ErrorContains(t, err, "the archive is behind")
		other, err := kvstore.Open("", nil)
		require.NoError(t, err)
		defer other.Close()
		_, err = a.Undo(ctx, other, since, until, g)
		require.ErrorContains(t, err, "another cluster")
	})
}

package backup_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/effort"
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
			got[it.Name()] = string(u.Action) + " " + string(it.Value)
			require.Equal(t, it.Name() == "expiring", it.Expires.Equal(expires))
		}
		require.Equal(t, map[string]string{"overwritten": "restored good", "deleted": "restored good", "expiring": "restored good", "touched": "restored good",
			"expired since": "restored good", "new": "deleted ", "mended": "skipped better", "dropped": "skipped ", "counter": "deleted "}, got)
		again, err := a.Undo(ctx, db, since, until, g)
		require.NoError(t, err)
		require.Len(t, again, 2, "only the skipped keys are left")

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

func TestUndoCountersSetsMapsAndGroups(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for _, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.One} {
		// After five minutes the cluster has purged its tombstones.
		for _, delay := range []time.Duration{0, 5 * time.Minute} {
			synctest.Test(t, func(t *testing.T) { testUndoOfShop(t, level, delay) })
		}
	}
}

func testUndoOfShop(t *testing.T, level kvstore.Consistency, delay time.Duration) {
	ctx := t.Context()
	must := require.New(t)
	bucket := new(kvtest.Bucket)
	db, err := kvstore.Open("", &kvstore.Options{Write: level, Archive: &kvstore.Archive{Bucket: bucket, Unencrypted: true}})
	must.NoError(err)
	defer db.Close()
	now := func() time.Time {
		time.Sleep(time.Second)
		defer time.Sleep(time.Second)
		return time.Now()
	}
	session := kvstore.Group("shop/ann").Key("phone")
	milk := db.Map("shop/cart").Counter("milk")
	counters := []string{"shop/raised", "shop/raised again", "shop/touched"}
	sets := []string{"shop/emptied", "shop/emptied again"}

	expires := time.Now().Add(time.Hour)
	must.NoError(milk.Add(ctx, 2, kvstore.RequestID("first"), kvstore.TTL(time.Hour)))
	for _, key := range []string{session, "shop/renewed"} {
		_, err = db.Put(ctx, key, nil, kvstore.TTL(time.Hour))
		must.NoError(err)
	}
	for _, key := range counters {
		must.NoError(db.Counter(key).Add(ctx, 5))
	}
	for _, key := range sets {
		must.NoError(db.Set(key).Add(ctx, "a"))
	}

	since := now()
	must.NoError(db.Delete(ctx, session))
	must.NoError(db.Delete(ctx, "shop/cart"))
	must.NoError(db.Touch(ctx, "shop/renewed", 2*time.Hour))
	for _, key := range counters {
		must.NoError(db.Counter(key).Add(ctx, 100))
	}
	for _, key := range sets {
		must.NoError(db.Set(key).Remove(ctx, "a"))
	}

	until := now()
	must.NoError(db.Counter("shop/raised again").Add(ctx, 1))
	must.NoError(db.Touch(ctx, "shop/touched", time.Hour))
	must.NoError(db.Touch(ctx, "shop/renewed", 3*time.Hour))
	must.NoError(db.Set("shop/emptied again").Add(ctx, "b"))
	must.NoError(db.Set("shop/emptied again").Remove(ctx, "b"))
	time.Sleep(delay)

	a, err := backup.Open(ctx, bucket, nil)
	must.NoError(err)
	undo := func(keys backup.Keys) map[backup.Action][]string {
		done, err := a.UndoKeys(ctx, db, since, until, keys)
		must.NoError(err)
		byAction := map[backup.Action][]string{}
		for _, u := range done {
			byAction[u.Action] = append(byAction[u.Action], u.Key)
		}
		return byAction
	}
	done := undo(backup.Keys{Prefix: "shop/"})
	must.ElementsMatch([]string{"shop/cart", "shop/raised", "shop/emptied"}, done[backup.Restored])
	must.ElementsMatch([]string{session, "shop/raised again", "shop/touched", "shop/renewed", "shop/emptied again"},
		done[backup.Skipped])
	delete(done, backup.Restored)
	must.Equal(done, undo(backup.Keys{Prefix: "shop/"}), "a second undo writes nothing")
	must.Equal(map[backup.Action][]string{backup.Restored: {session}}, undo(backup.Keys{GroupPrefix: "shop/"}))

	// The restored values keep their request IDs and expiry, and accept further changes.
	must.NoError(milk.Add(ctx, 2, kvstore.RequestID("first")))
	must.NoError(milk.Add(ctx, 1))
	must.Empty(undo(backup.Keys{Prefix: "shop/"})[backup.Restored])
	cart, err := db.Map("shop/cart").Counters(ctx)
	must.NoError(err)
	must.Equal(map[string]int64{"milk": 3}, cart)
	count, err := db.Counter("shop/raised").AddAndGet(ctx, 1)
	must.NoError(err)
	must.EqualValues(6, count)
	for _, key := range []string{session, "shop/cart"} {
		it, err := db.Get(ctx, key)
		must.NoError(err)
		must.WithinDuration(expires, it.Expires, time.Second)
	}
}

func TestUndoKeepsARenewedSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		must := require.New(t)
		bucket := new(kvtest.Bucket)
		db, err := kvstore.Open("", &kvstore.Options{Archive: &kvstore.Archive{Bucket: bucket, Unencrypted: true}})
		must.NoError(err)
		defer db.Close()
		put := func(key, value string, ttl time.Duration) {
			_, err := db.Put(ctx, key, []byte(value), kvstore.TTL(ttl))
			must.NoError(err)
		}
		for _, key := range []string{"s/touched", "s/put again", "s/damaged"} {
			put(key, "good", time.Minute)
		}
		must.NoError(db.Set("s/set").Add(ctx, "a", kvstore.TTL(time.Minute)))
		time.Sleep(time.Second)
		since := time.Now()
		time.Sleep(time.Second)
		must.NoError(db.Touch(ctx, "s/touched", time.Hour))
		must.NoError(db.Touch(ctx, "s/set", time.Hour))
		put("s/put again", "good", time.Hour)
		put("s/damaged", "bad", time.Hour)
		time.Sleep(time.Second)
		until := time.Now()
		time.Sleep(time.Minute)

		a, err := backup.Open(ctx, bucket, nil)
		must.NoError(err)
		done, err := a.Undo(ctx, db, since, until, kvstore.Prefix("s/"))
		must.NoError(err)
		must.Len(done, 4)
		for _, u := range done {
			it, _ := db.Get(ctx, u.Key)
			must.Equal(u.Key != "s/damaged", it.Found(), u.Key)
			must.Equal(it.Found(), u.Action == backup.Skipped, u.Key)
		}
	})
}

func TestUndoRevertsALostOrRaisedExpiry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		must := require.New(t)
		bucket := new(kvtest.Bucket)
		db, err := kvstore.Open("", &kvstore.Options{Archive: &kvstore.Archive{Bucket: bucket, Unencrypted: true}})
		must.NoError(err)
		defer db.Close()
		put := func(key string, opts ...kvstore.PutOption) {
			_, err := db.Put(ctx, key, []byte("token"), opts...)
			must.NoError(err)
		}
		put("t/lost", kvstore.TTL(time.Minute))
		put("t/raised", kvstore.TTL(time.Minute))
		time.Sleep(time.Second)
		since := time.Now()
		time.Sleep(time.Second)
		put("t/lost")
		put("t/raised", kvstore.TTL(365*24*time.Hour))
		time.Sleep(time.Second)
		until := time.Now()
		time.Sleep(time.Minute)

		a, err := backup.Open(ctx, bucket, nil)
		must.NoError(err)
		_, err = a.UndoKeys(ctx, db, since, until, backup.Keys{IncludeRenewed: true})
		must.ErrorIs(err, kvstore.ErrInvalid)
		for _, key := range []string{"t/lost", "t/raised"} {
			done, err := a.UndoKeys(ctx, db, since, until, backup.Keys{Prefix: "t/", IncludeRenewed: key == "t/raised"})
			must.NoError(err)
			must.Contains(done, backup.Undone{Key: key, Action: backup.Deleted})
			_, err = db.Get(ctx, key)
			must.ErrorIs(err, kvstore.ErrNotFound)
		}
	})
}

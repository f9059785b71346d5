//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// everyRoute runs a scenario through each kind of way that a call can take, with a key of its own.
func everyRoute(t *testing.T, scenario func(t *testing.T, kv store, key string)) {
	for name, resolver := range map[string]kvstore.Resolver{"last writer wins": kvstore.LastWriterWins, "siblings": kvstore.KeepSiblings} {
		configure := func(_ int, o *kvstore.Options) { o.Conflicts = resolver }
		t.Run(name+", one node", func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Nodes: 1, Configure: configure}, func(t *testing.T, c *kvtest.Cluster) { scenario(t, db(c, 0), "key") })
		})
		t.Run(name+", five nodes", func(t *testing.T) {
			sim.RunWhenReady(t, &kvtest.Options{Nodes: 5, Configure: configure}, func(t *testing.T, c *kvtest.Cluster) {
				for i := range 5 { // owners and others
					scenario(t, db(c, i), fmt.Sprint("key", i/3))
					require.NoError(t, db(c, i).Delete(ctx, fmt.Sprint("key", i/3)))
				}
				scenario(t, c.Client(nil), "by a client")
				c.Skew(4, time.Hour)
				time.Sleep(5 * time.Second)
				scenario(t, db(c, 4), "by a wrong clock")
			})
		})
	}
}

func TestSimConditions(t *testing.T) {
	everyRoute(t, func(t *testing.T, kv store, key string) {
		first := put(t, kv, key, "first", kvstore.IfAbsent)
		_, err := kv.Put(ctx, key, []byte("second"), kvstore.IfAbsent)
		current := refused(t, err)
		require.Equal(t, "first", string(current.Value))
		require.True(t, current.Version.Equal(first))
		refused(t, kv.Delete(ctx, key, kvstore.IfAbsent))

		second := put(t, kv, key, "second", kvstore.IfUnchanged(first))
		_, err = kv.Put(ctx, key, []byte("third"), kvstore.IfUnchanged(first))
		require.Equal(t, "second", string(refused(t, err).Value))
		refused(t, kv.Delete(ctx, key, kvstore.IfUnchanged(first)))
		require.True(t, get(t, kv, key, "second", kvstore.Strong).Version.Equal(second))

		plain := put(t, kv, key, "plain", kvstore.Replaces(second))
		refused(t, kv.Delete(ctx, key, kvstore.IfUnchanged(second)))
		require.NoError(t, kv.Delete(ctx, key, kvstore.IfUnchanged(plain)))
		deleted := absent(t, kv, key, kvstore.Strong)
		require.True(t, deleted.Expires.IsZero())
		put(t, kv, key, "", kvstore.IfUnchanged(deleted.Version))
		get(t, kv, key, "")
	})
}

func TestSimDeadlines(t *testing.T) {
	effort.SkipInQuickRun(t)
	everyRoute(t, func(t *testing.T, kv store, key string) {
		require.ErrorIs(t, kv.Touch(ctx, key, time.Minute), kvstore.ErrNotFound)
		v := put(t, kv, key, "1", kvstore.TTL(time.Second), kvstore.IfAbsent)
		require.NoError(t, kv.Touch(ctx, key, time.Minute))
		it := get(t, kv, key, "1")
		require.WithinDuration(t, time.Now().Add(time.Minute), it.Expires, time.Second)
		require.True(t, it.Version.Equal(v))

		put(t, kv, key, "2", kvstore.KeepTTL, kvstore.IfUnchanged(v))
		put(t, kv, key, "3", kvstore.KeepTTL)
		updated, err := kv.Update(ctx, key, increment, kvstore.KeepTTL, kvstore.TTL(time.Hour))
		require.NoError(t, err)
		require.WithinDuration(t, it.Expires, updated.Expires, 100*time.Millisecond) // it may have been forwarded
		last := get(t, kv, key, "4")

		time.Sleep(time.Minute + time.Second)
		require.ErrorIs(t, kv.Touch(ctx, key, time.Minute), kvstore.ErrNotFound)
		_, err = kv.Put(ctx, key, []byte("late"), kvstore.IfUnchanged(last.Version))
		require.False(t, refused(t, err).Found())
		put(t, kv, key, "again", kvstore.IfAbsent)

		it, err = kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return nil, kvstore.DeleteKey })
		require.NoError(t, err)
		require.False(t, it.Found())
		absent(t, kv, key)
	})
}

func TestSimWhatDoesNotGoTogether(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 1}, func(t *testing.T, c *kvtest.Cluster) {
		for _, kv := range []interface {
			store
			kvstore.Mergeable
		}{db(c, 0), c.Client(nil)} {
			for _, opts := range [][]kvstore.PutOption{
				{kvstore.IfAbsent, kvstore.Sloppy},
				{kvstore.Strong, kvstore.Replaces(kvstore.Version{})},
				{kvstore.IfAbsent, kvstore.IfUnchanged(kvstore.Version{})},
			} {
				_, err := kv.Put(ctx, "key", nil, opts...)
				require.ErrorIs(t, err, kvstore.ErrInvalid)
			}
			for _, opt := range []kvstore.PutOption{kvstore.IfAbsent, kvstore.Strong, kvstore.KeepTTL} {
				var b kvstore.Batch
				b.Put("key", nil, opt)
				require.ErrorIs(t, kv.Apply(ctx, &b), kvstore.ErrInvalid)
			}
			_, err := kv.Update(ctx, "key", increment, kvstore.IfAbsent)
			require.ErrorIs(t, err, kvstore.ErrInvalid)
			require.ErrorIs(t, kv.Touch(ctx, "key", 0), kvstore.ErrInvalid)
			require.ErrorIs(t, kv.Counter("key").Add(ctx, 1, kvstore.Strong), kvstore.ErrInvalid)
			scanned := 0
			for _, err := range kv.Scan(ctx, kvstore.Strong) {
				require.ErrorIs(t, err, kvstore.ErrInvalid)
				scanned++
			}
			require.Equal(t, 1, scanned)
			absent(t, kv, "key")
		}
	})
}

func TestSimStrongAsTheDefault(t *testing.T) {
	configure := func(_ int, o *kvstore.Options) { o.Read, o.Write = kvstore.Strong, kvstore.Strong }
	sim.RunWhenReady(t, &kvtest.Options{Configure: configure}, func(t *testing.T, c *kvtest.Cluster) {
		kv := db(c, 0)
		v := put(t, kv, "key", "strong")
		require.True(t, v.Clock().Max().Strong())
		put(t, kv, "key", "causal", kvstore.Replaces(v))
		var b kvstore.Batch
		b.Put("batched", []byte("plain"))
		require.NoError(t, kv.Apply(ctx, &b))
		require.NoError(t, kv.Counter("count").Add(ctx, 1))
		items, err := kv.GetMany(ctx, []string{"key", "batched", "none"})
		require.NoError(t, err)
		require.Equal(t, []string{"causal", "plain", ""}, []string{string(items[0].Value), string(items[1].Value), string(items[2].Value)})
		found := 0
		for _, err := range kv.Scan(ctx) {
			require.NoError(t, err)
			found++
		}
		require.Equal(t, 3, found)
	})
}

// TestSimConditionAfterDeleteThatMissesExpiredValue: a causal delete leaves a value that it has not seen, even one that
// has just expired. A node with a slow clock still returns that value, with the version that others return for the
// absent key. So that version must fail, and the documented alternatives must work.
func TestSimConditionAfterDeleteThatMissesExpiredValue(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 3}, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		c.Skew(2, -200*time.Millisecond)
		kv := db(c, 0)
		deleteAfterExpiry := func(key string) {
			old := put(t, kv, key, "old", kvstore.All)
			put(t, kv, key, "brief", kvstore.TTL(time.Second), kvstore.All)
			time.Sleep(time.Second + 10*time.Millisecond)
			require.NoError(t, kv.Delete(ctx, key, kvstore.Replaces(old), kvstore.All))
		}

		deleteAfterExpiry("retry")
		stale := get(t, db(c, 2), "retry", "brief").Version
		require.True(t, absent(t, kv, "retry").Version.Equal(stale))
		_, err := kv.Put(ctx, "retry", []byte("new"), kvstore.IfUnchanged(stale))
		put(t, kv, "retry", "new", kvstore.IfUnchanged(refused(t, err).Version))

		deleteAfterExpiry("strong")
		put(t, kv, "strong", "new", kvstore.IfUnchanged(absent(t, kv, "strong", kvstore.Strong).Version))

		deleteAfterExpiry("absent")
		put(t, kv, "absent", "new", kvstore.IfAbsent)
	})
}

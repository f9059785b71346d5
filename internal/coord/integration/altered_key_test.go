//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

func TestSimAlteredGroupKeyIsRefused(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		whole := kvstore.Group("g").Key("a")
		for _, kv := range []kvstore.Store{c.Node(0).DB(), c.Client(nil)} {
			for _, key := range []string{whole + ":x", whole + "12345678", whole[:len(whole)-1]} {
				for _, option := range []kvstore.PutOption{kvstore.One, kvstore.Quorum, kvstore.IfAbsent, kvstore.KeepTTL} {
					_, err := kv.Put(ctx, key, nil, option)
					require.ErrorIs(t, err, kvstore.ErrInvalid)
					require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
				}
				_, err := kv.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return nil, nil })
				require.ErrorIs(t, err, kvstore.ErrInvalid)
				require.ErrorIs(t, kv.Touch(ctx, key, time.Hour), kvstore.ErrInvalid)
				require.ErrorIs(t, kv.Counter(key).Add(ctx, 1), kvstore.ErrInvalid)
				require.ErrorIs(t, kv.Set(key).Add(ctx, "e"), kvstore.ErrInvalid)
				require.ErrorIs(t, kv.Map(key).Put(ctx, "f", nil), kvstore.ErrInvalid)
				_, err = lock.Acquire(ctx, kv, key, time.Minute)
				require.ErrorIs(t, err, kvstore.ErrInvalid)

				var b kvstore.Batch
				b.Put("\xff binary, but of no group", nil)
				b.Put(key, nil)
				var partial *kvstore.BatchError
				require.ErrorAs(t, kv.Apply(ctx, &b), &partial)
				require.Len(t, partial.Failed, 1)
				require.Equal(t, key, partial.Failed[0].Key)
				require.ErrorIs(t, partial, kvstore.ErrInvalid)

				_, err = kv.Get(ctx, key)
				require.ErrorIs(t, err, kvstore.ErrNotFound)
			}
		}
	})
}

func TestSimStoredAlteredGroupKeyIsReadAndDeleted(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 1}, func(t *testing.T, c *kvtest.Cluster) {
		db := c.Node(0).DB()
		for name, remove := range map[string]func(key string) error{
			"delete": func(key string) error { return db.Delete(ctx, key) },
			"batch": func(key string) error {
				var b kvstore.Batch
				b.Delete(key)
				return db.Apply(ctx, &b)
			},
			"update": func(key string) error {
				_, err := db.Update(ctx, key, func(kvstore.Item) ([]byte, error) { return nil, kvstore.DeleteKey })
				return err
			},
		} {
			key := kvstore.Group("g").Key("a") + name
			require.NoError(t, probe.StoreLocally(db, key, []byte("v"), probe.HighestTimestampSeen(db, db)+1))
			it, err := db.Get(ctx, key)
			require.NoError(t, err)
			require.Equal(t, "v", string(it.Value))
			require.Equal(t, []string{key}, list(t, db))
			require.NoError(t, remove(key))
			require.Empty(t, list(t, db))
		}
	})
}

//go:build system || invariants

package integration_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestSimStepOfOneClockChangesNoAnswer(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		for key, ttl := range map[string]time.Duration{"expired": time.Second, "live": 10 * time.Minute} {
			require.NoError(t, db(c, 0).Counter(key+" counter").Add(ctx, 1, kvstore.TTL(ttl), kvstore.All))
			_, err := db(c, 0).Put(ctx, key, nil, kvstore.TTL(ttl), kvstore.All)
			require.NoError(t, err)
		}
		readers := []kvstore.KV{db(c, 1), c.Client(&client.Options{SeedsOnly: true}, 1)}
		time.Sleep(3 * time.Second)
		for _, offset := range []time.Duration{-time.Hour, 0, time.Hour, 0} {
			c.Skew(1, offset)
			for range 8 {
				for _, kv := range readers {
					requireOnlyLiveKeys(t, kv, kvstore.One)
					requireOnlyLiveKeys(t, kv, kvstore.Quorum)
				}
				require.WithinDuration(t, time.Now(), db(c, 1).Time(), 100*time.Millisecond)
				time.Sleep(300 * time.Millisecond)
			}
		}
	})
}

func requireOnlyLiveKeys(t *testing.T, kv kvstore.KV, level kvstore.Consistency) {
	t.Helper()
	keys := []string{"live", "live counter", "expired", "expired counter"}
	items, err := kv.GetMany(ctx, keys, level)
	require.NoError(t, err)
	for i, key := range keys {
		require.Equal(t, i < 2, items[i].Found(), key)
		if _, err := kv.Get(ctx, key, level); i < 2 {
			require.NoError(t, err, key)
		} else {
			require.ErrorIs(t, err, kvstore.ErrNotFound, key)
		}
	}
	var scanned []string
	for it, err := range kv.Scan(ctx, level) {
		require.NoError(t, err)
		scanned = append(scanned, it.Key)
	}
	require.ElementsMatch(t, keys[:2], scanned)
}

//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

// distantOwnerOptions puts node 2 far from the others, and makes All the default of node 1's writes.
func distantOwnerOptions() *kvtest.Options {
	return &kvtest.Options{
		Distance: func(from, to int) time.Duration {
			if from == 2 || to == 2 {
				return 40 * time.Millisecond
			}
			return 0
		},
		Configure: func(i int, o *kvstore.Options) {
			if i == 1 {
				o.Write = kvstore.All
			}
		},
	}
}

func TestSimConditionWaitsForItsLevel(t *testing.T) {
	sim.RunWhenReady(t, distantOwnerOptions(), func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		for i, way := range []struct {
			kv    kvstore.Store
			level kvstore.Consistency
		}{
			{db(c, 0), kvstore.All},
			{db(c, 0), kvstore.AtLeast(3)},
			{db(c, 1), kvstore.Default},
			{c.Client(&client.Options{SeedsOnly: true}, 0), kvstore.All},
			{c.Client(&client.Options{SeedsOnly: true, Write: kvstore.All}, 0), kvstore.Default},
			{c.Client(&client.Options{SeedsOnly: true}, 1), kvstore.Default},
		} {
			key := fmt.Sprint("way", i)
			readDistant := func() kvstore.Item {
				it, err := db(c, 2).Get(ctx, key, kvstore.One)
				require.NoError(t, err, key)
				return it
			}
			version, err := way.kv.Put(ctx, key, []byte("first"), kvstore.IfAbsent, way.level)
			require.NoError(t, err)
			require.Equal(t, "first", string(readDistant().Value), key)
			_, err = way.kv.Put(ctx, key, nil, kvstore.IfAbsent, way.level)
			require.ErrorIs(t, err, kvstore.ErrConflict)
			version, err = way.kv.Put(ctx, key, []byte("second"), way.level, kvstore.IfUnchanged(version), kvstore.KeepTTL)
			require.NoError(t, err)
			require.Equal(t, "second", string(readDistant().Value), key)
			require.NoError(t, way.kv.Delete(ctx, key, kvstore.IfUnchanged(version), way.level))
			absent(t, db(c, 2), key, kvstore.One)

			var b kvstore.Batch
			b.Put(key, nil, kvstore.IfAbsent, way.level)
			require.ErrorIs(t, way.kv.Apply(ctx, &b), kvstore.ErrInvalid)
		}
	})
}

func TestSimConditionWaitsForEachCentre(t *testing.T) {
	o := distantOwnerOptions()
	o.Configure = func(i int, o *kvstore.Options) { o.DataCenter = fmt.Sprint("centre", i/2) }
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		_, err := db(c, 0).Put(ctx, "k", nil, kvstore.IfAbsent, kvstore.EachQuorum)
		require.NoError(t, err)
		_, err = db(c, 2).Get(ctx, "k", kvstore.LocalQuorum)
		require.NoError(t, err)
	})
}

func TestSimConditionAtAllWithAnOwnerDown(t *testing.T) {
	sim.RunWhenReady(t, distantOwnerOptions(), func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		c.Stop(2)
		time.Sleep(time.Second)
		kv := db(c, 1)
		_, err := kv.Put(ctx, "k", nil, kvstore.IfAbsent)
		require.ErrorIs(t, err, kvstore.ErrUnavailable)
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))

		_, err = kv.Put(ctx, "k", nil, kvstore.IfAbsent, kvstore.Strong)
		require.NoError(t, err)
		require.NoError(t, kv.Touch(ctx, "k", time.Hour))
		l, err := lock.Try(ctx, kv, "lock", time.Minute)
		require.NoError(t, err)
		require.NoError(t, l.Release(ctx))
	})
}

// Touch takes no level, so its caller could not lower a default such as All.
func TestSimTouchNeedsOnlyAMajority(t *testing.T) {
	sim.RunWhenReady(t, distantOwnerOptions(), func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		_, err := db(c, 1).Put(ctx, "k", nil)
		require.NoError(t, err)
		stores := []kvstore.Store{db(c, 1), c.Client(&client.Options{SeedsOnly: true, Write: kvstore.All}, 1)}
		c.Partition([]int{0, 1}, []int{2})
		for _, kv := range stores {
			require.NoError(t, kv.Touch(ctx, "k", time.Hour))
		}
	})
}

func TestSimConditionAtAllWaitsOnceForADistantOwner(t *testing.T) {
	sim.RunWhenReady(t, distantOwnerOptions(), func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		quickestPut := func(level kvstore.Consistency) time.Duration {
			quickest := time.Hour
			for i := range 20 {
				began := time.Now()
				_, err := db(c, 0).Put(ctx, fmt.Sprint(level, i), nil, kvstore.IfAbsent, level)
				require.NoError(t, err)
				quickest = min(quickest, time.Since(began))
			}
			return quickest
		}
		require.Less(t, quickestPut(kvstore.All), quickestPut(kvstore.AtLeast(3))*5/4)
	})
}

//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// callsOfManyKeys are those that could wait for one owner although the others are enough.
var callsOfManyKeys = map[string]func(db *kvstore.DB, keys []string) error{
	"GetMany": func(db *kvstore.DB, keys []string) error {
		_, err := db.GetMany(ctx, keys)
		return err
	},
	"GetMany at LocalQuorum": func(db *kvstore.DB, keys []string) error {
		_, err := db.GetMany(ctx, keys, kvstore.LocalQuorum)
		return err
	},
	"Scan": func(db *kvstore.DB, _ []string) error {
		for _, err := range db.Scan(ctx) {
			if err != nil {
				return err
			}
		}
		return nil
	},
	"Apply": func(db *kvstore.DB, keys []string) error {
		var b kvstore.Batch
		for _, key := range keys {
			b.Put(key, nil)
		}
		return db.Apply(ctx, &b)
	},
}

// An owner that has stalled one call is asked last, although it answers most calls at once.
func TestManyKeysAvoidAnOwnerThatStalls(t *testing.T) {
	const shaky, resent = 1, 200 * time.Millisecond
	for name, call := range callsOfManyKeys {
		t.Run(name, func(t *testing.T) {
			var delay atomic.Int64
			o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Partitions = 4 }, Distance: func(from, _ int) time.Duration {
				if from == shaky {
					return time.Duration(delay.Load())
				}
				return 0
			}}
			sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
				awaitWhole(c)
				var keys []string
				for i := range 20 {
					keys = append(keys, fmt.Sprint("key", i))
					put(t, db(c, 0), keys[i], "value", kvstore.All)
				}
				stalled := 0
				for i := range 40 {
					if i%4 == 3 {
						delay.Store(int64(resent))
					}
					began := time.Now()
					require.NoError(t, call(db(c, 0), keys))
					if time.Since(began) > resent/4 {
						stalled++
					}
					delay.Store(0)
					time.Sleep(resent)
				}
				require.LessOrEqual(t, stalled, 1)
			})
		})
	}
}

// Batches alone find out that an owner is slow, and that it is quick again.
func TestGetManyReturnsToAnOwnerThatHasRecovered(t *testing.T) {
	const near, far = 1, 2
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Partitions = 4 }, Distance: func(from, to int) time.Duration {
		if from == far || to == far {
			return 20 * time.Millisecond
		}
		return 0
	}}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		read := func() time.Duration {
			time.Sleep(200 * time.Millisecond)
			began := time.Now()
			_, err := db(c, 0).GetMany(ctx, []string{"a", "b"})
			require.NoError(t, err)
			return time.Since(began)
		}
		read()
		c.Freeze(near, time.Second)
		require.Greater(t, read(), 100*time.Millisecond)
		require.Less(t, read(), 100*time.Millisecond)
		for began := c.Now(); read() > 20*time.Millisecond; {
			require.Less(t, c.Now()-began, 30*time.Second, "it goes on asking the far owner")
		}
	})
}

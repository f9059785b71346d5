//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

func TestSimLastRemovalDeletesTheKey(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Configure: replicas(3)}, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		var keys []string
		for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
			for i, r := range removals() {
				if r.remove.TTL != 0 || (!r.remove.Remove && r.remove.Drop == nil) {
					continue
				}
				key := fmt.Sprint(level, i)
				keys = append(keys, key)
				require.NoError(t, db(c, i).Mutate(ctx, key, r.add, kvstore.All))
				require.NoError(t, db(c, i).Mutate(ctx, key, r.remove, level))
				absent(t, db(c, 0), key, kvstore.All)
			}
		}
		for it := range db(c, 0).Scan(ctx) {
			t.Errorf("a scan finds %v", it)
		}
		time.Sleep(2 * time.Minute)
		for _, key := range keys {
			held, err := probe.Store(db(c, 0)).Read([]byte(key))
			require.NoError(t, err)
			require.True(t, held.Gone(held.Horizon.Stamp), "%s cannot be purged", key)
		}
	})
}

// One side of a split empties a set while the other adds to it. The new element stays, and the removed one stays away.
func TestSimEmptiedSetMerges(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		levels := []kvstore.Consistency{kvstore.One, kvstore.Quorum}
		for _, level := range levels {
			require.NoError(t, db(c, 0).Set(level.String()).Add(ctx, "old", kvstore.All))
		}
		c.Partition([]int{2})
		time.Sleep(15 * time.Second)
		for _, level := range levels {
			key := level.String()
			require.NoError(t, db(c, 2).Set(key).Add(ctx, "new", kvstore.One))
			for range 2 {
				require.NoError(t, db(c, 0).Set(key).Remove(ctx, "old", level))
			}
			absent(t, db(c, 0), key)
			promise(t, c, key, 0, 1) // The next read re-proposes the delete.
			absent(t, db(c, 0), key, kvstore.Strong)
		}
		c.Heal()
		time.Sleep(2 * time.Minute)
		for _, level := range levels {
			set := db(c, 1).Set(level.String())
			elements, err := set.Elements(ctx)
			require.NoError(t, err)
			require.Equal(t, []string{"new"}, elements, level)
			require.NoError(t, set.Remove(ctx, "new"))
			absent(t, db(c, 1), level.String())
		}
	})
}

func TestSimEmptiedCollectionKeepsItsExpiry(t *testing.T) {
	const ttl = 20 * time.Second
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 4, Configure: replicas(3)}, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		for way, kv := range []kvstore.Mutator{db(c, 0), c.Client(nil)} {
			for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
				for i, r := range removals() {
					key := fmt.Sprint(way, level, i)
					first := r.add
					if r.remove.TTL == 0 {
						first.TTL = ttl
					} else {
						r.remove.TTL = ttl
					}
					require.NoError(t, kv.Mutate(ctx, key, first, kvstore.All))
					require.NoError(t, kv.Mutate(ctx, key, r.remove, level))
					emptied, err := db(c, 1).Get(ctx, key, kvstore.All)
					require.NoError(t, err, key)
					require.NoError(t, kv.Mutate(ctx, key, r.add, level))
					refilled, err := db(c, 1).Get(ctx, key, kvstore.All)
					require.NoError(t, err, key)
					require.Equal(t, emptied.Expires, refilled.Expires, key)
				}
			}
		}
		time.Sleep(ttl)
		for it := range db(c, 0).Scan(ctx) {
			t.Errorf("a scan finds %v", it)
		}
	})
}

func TestSimRefillWithTTLIfNoneStartsANewPeriod(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
			for i, r := range removals() {
				if !r.remove.Remove && r.remove.Drop == nil {
					continue
				}
				key := fmt.Sprint(level, i)
				expiryAfter := func(m crdt.Mutation) time.Time {
					m.TTL = time.Minute
					m.IfNone = true
					require.NoError(t, db(c, 0).Mutate(ctx, key, m, level))
					time.Sleep(time.Second)
					it, err := db(c, 1).Get(ctx, key, kvstore.All)
					require.NoError(t, err, key)
					return it.Expires
				}
				first := expiryAfter(r.add)
				for _, m := range []crdt.Mutation{r.add, r.remove, r.remove} {
					require.Equal(t, first, expiryAfter(m), key)
				}
				require.Greater(t, expiryAfter(r.add).Sub(first), 3*time.Second, key)
			}
		}
	})
}

//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// A removal pairs a change with the one that takes it back.
type removal struct{ add, remove crdt.Mutation }

func removals() []removal {
	inMap := func(kind crdt.Kind, m crdt.Mutation) crdt.Mutation {
		m.Kind, m.Field = crdt.MapKind, crdt.Field{Name: "field", Kind: kind}
		return m
	}
	element, whole := []string{"element"}, crdt.Mutation{Remove: true}
	set := crdt.Mutation{Kind: crdt.SetKind, Add: element}
	return []removal{
		{set, crdt.Mutation{Kind: crdt.SetKind, Drop: element}},
		{set, crdt.Mutation{Kind: crdt.SetKind, Drop: element, TTL: time.Hour}},
		{set, crdt.Mutation{Kind: crdt.SetKind}},
		{inMap(crdt.SetKind, crdt.Mutation{Add: element}), inMap(crdt.SetKind, crdt.Mutation{Drop: element})},
		{inMap(crdt.SetKind, crdt.Mutation{Add: element}), inMap(crdt.SetKind, whole)},
		{inMap(crdt.CounterKind, crdt.Mutation{Delta: 1}), inMap(crdt.CounterKind, whole)},
		{inMap(crdt.RegisterKind, crdt.Mutation{Value: []byte("value")}), inMap(crdt.RegisterKind, whole)},
	}
}

func TestRemovalFromNothingLeavesNoKey(t *testing.T) {
	for _, level := range []kvstore.Consistency{kvstore.One, kvstore.LocalQuorum, kvstore.Quorum, kvstore.All} {
		t.Run(level.String(), func(t *testing.T) {
			o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Partitions = 4 }}
			sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) { testRemovalFromNothing(t, c, level) })
		})
	}
}

func testRemovalFromNothing(t *testing.T, c *kvtest.Cluster, level kvstore.Consistency) {
	awaitWhole(c)
	for i, r := range removals() {
		r.add.TTL = time.Second
		require.NoError(t, db(c, 0).Mutate(ctx, fmt.Sprint("expired", i), r.add, kvstore.All))
		require.NoError(t, db(c, 0).Mutate(ctx, fmt.Sprint("deleted", i), r.add, kvstore.All))
		require.NoError(t, db(c, 0).Delete(ctx, fmt.Sprint("deleted", i), kvstore.All))
	}
	time.Sleep(2 * time.Second)
	callers := []kvstore.MutateGetter{db(c, 0), db(c, 1), c.Client(nil)}
	for i, r := range removals() {
		for j, name := range []string{"expired", "deleted", "unknown"} {
			key := fmt.Sprint(name, i)
			made, err := callers[(i+j)%len(callers)].MutateAndGet(ctx, key, r.remove, level)
			require.NoError(t, err, key)
			state, err := crdt.Decode(made.Value)
			require.NoError(t, err, key)
			require.Equal(t, r.remove.Kind, state.Kind(), key)
			require.Empty(t, state.Elements(), key)
			require.Empty(t, state.Fields(), key)
			_, err = db(c, 2).Get(ctx, key, kvstore.All)
			require.ErrorIs(t, err, kvstore.ErrNotFound, key)
		}
	}

	require.NoError(t, db(c, 0).Set("expired0").Add(ctx, "later", level))
	elements, err := db(c, 1).Set("expired0").Elements(ctx, kvstore.All)
	require.NoError(t, err)
	require.Equal(t, []string{"later"}, elements)
	time.Sleep(time.Minute)
	require.Zero(t, sim.CompactAndCountTombstones(c))
}

// A removal that finds no value takes nothing from the other side of a split, and a counter comes to be by adding 0.
func TestRemovalFromNothingSparesOtherChanges(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		require.NoError(t, db(c, 0).Set("expired").Add(ctx, "old", kvstore.All, kvstore.TTL(time.Second)))
		c.Partition([]int{2})
		time.Sleep(2 * time.Second)
		for _, key := range []string{"expired", "unknown"} {
			require.NoError(t, db(c, 2).Set(key).Add(ctx, "new", kvstore.One))
			require.NoError(t, db(c, 0).Set(key).Remove(ctx, "new"))
			require.NoError(t, db(c, 1).Set(key).Remove(ctx, "new", kvstore.One))
		}
		c.Heal()
		c.Settle()
		for _, key := range []string{"expired", "unknown"} {
			elements, err := db(c, 0).Set(key).Elements(ctx, kvstore.All)
			require.NoError(t, err)
			require.Equal(t, []string{"new"}, elements, key)
		}
		require.NoError(t, db(c, 0).Counter("zero").Add(ctx, 0))
		_, err := db(c, 0).Get(ctx, "zero")
		require.NoError(t, err)
	})
}

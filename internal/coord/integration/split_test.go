//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// changeAll makes each kind of change to the counter, set and map under a prefix, and reads what it has made.
func changeAll(t *testing.T, s kvstore.Store, prefix string, level kvstore.Consistency) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	counter, set, fields := s.Counter(prefix+"counter"), s.Set(prefix+"set"), s.Map(prefix+"map")
	require.NoError(t, counter.Add(ctx, 1, level))
	count, err := counter.AddAndGet(ctx, 2, level)
	require.NoError(t, err)
	require.EqualValues(t, 3, count)

	require.NoError(t, set.Update(ctx, []string{"kept", "removed"}, nil, level))
	require.NoError(t, set.Remove(ctx, "removed", level))
	elements, err := set.Elements(ctx, level)
	require.NoError(t, err)
	require.Equal(t, []string{"kept"}, elements)

	require.NoError(t, fields.Register("kept").Put(ctx, []byte("value"), level))
	require.NoError(t, fields.Counter("removed").Add(ctx, 1, level))
	require.NoError(t, fields.RemoveCounter(ctx, "removed", level))
	state, err := fields.State(ctx, level)
	require.NoError(t, err)
	require.Len(t, state.Fields(), 1)
}

// A splitCase is a cluster in which the last node can meet a level but not Options.Read, once it is split.
type splitCase struct {
	level, read kvstore.Consistency
	centres     int
	cutOff      []int
}

var splitCases = []splitCase{
	{kvstore.One, kvstore.Quorum, 1, []int{0, 1}},
	{kvstore.AtLeast(1), kvstore.Strong, 1, []int{0, 1}},
	{kvstore.Quorum, kvstore.All, 1, []int{0}},
	{kvstore.LocalOne, kvstore.LocalQuorum, 2, []int{0, 1, 2, 3, 4}},
	{kvstore.LocalQuorum, kvstore.Quorum, 2, []int{0, 1, 2}},
}

// run calls test at the last node, both before and after the split is noticed, with a prefix for its keys.
func (s splitCase) run(t *testing.T, resolver kvstore.Resolver, test func(t *testing.T, db *kvstore.DB, prefix string)) {
	o := &kvtest.Options{Nodes: 3 * s.centres, Configure: func(i int, o *kvstore.Options) {
		o.Partitions, o.DataCenter, o.Read, o.Conflicts = 4, fmt.Sprint("centre", i/3), s.read, resolver
	}}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		c.Partition(s.cutOff)
		test(t, db(c, o.Nodes-1), "unnoticed ")
		time.Sleep(30 * time.Second)
		test(t, db(c, o.Nodes-1), "noticed ")
	})
}

func TestChangesNeedOnlyTheirOwnLevel(t *testing.T) {
	for _, s := range splitCases {
		t.Run(s.level.String(), func(t *testing.T) {
			s.run(t, kvstore.LastWriterWins, func(t *testing.T, db *kvstore.DB, prefix string) { changeAll(t, db, prefix, s.level) })
		})
	}
}

func TestCausalUpdatesAndDeletesNeedOnlyTheirOwnLevel(t *testing.T) {
	for _, s := range splitCases {
		t.Run(s.level.String(), func(t *testing.T) {
			s.run(t, kvstore.KeepSiblings, func(t *testing.T, db *kvstore.DB, prefix string) { updateAndDelete(t, db, prefix, s.level) })
		})
	}
}

// updateAndDelete counts two keys up, and deletes one by itself and one in a batch.
func updateAndDelete(t *testing.T, db *kvstore.DB, prefix string, level kvstore.Consistency) {
	single, batched := prefix+"single", prefix+"batched"
	for _, key := range []string{single, batched} {
		for _, want := range []string{"1", "2"} {
			it, err := db.Update(ctx, key, increment, level)
			require.NoError(t, err)
			require.Equal(t, want, string(it.Value))
		}
	}
	require.NoError(t, db.Delete(ctx, single, level))
	var b kvstore.Batch
	b.Delete(batched)
	require.NoError(t, db.Apply(ctx, &b, level))
	for _, key := range []string{single, batched} {
		_, err := db.Get(ctx, key, level)
		require.ErrorIs(t, err, kvstore.ErrNotFound)
	}
}

func TestSloppyUpdateNeedsOneOwner(t *testing.T) {
	o := &kvtest.Options{Nodes: 5, Configure: func(_ int, o *kvstore.Options) { o.Partitions, o.SloppyQuorum = 4, true }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		owners := sim.OwnersOf(c, "key")
		c.Partition(owners[1:])
		time.Sleep(30 * time.Second)
		_, err := db(c, owners[0]).Update(ctx, "key", increment, kvstore.Sloppy)
		require.NoError(t, err)
	})
}

// A change at One still builds on what Options.Read shows while that can be had.
func TestChangeAtOneSeesWhatItsOwnerHasMissed(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		first := sim.OwnersOf(c, "counter")[0]
		c.Partition([]int{first})
		require.NoError(t, db(c, first+1).Counter("counter").Add(ctx, 1))
		c.Heal()
		count, err := db(c, first).Counter("counter").AddAndGet(ctx, 1, kvstore.One)
		require.NoError(t, err)
		require.EqualValues(t, 2, count)
	})
}

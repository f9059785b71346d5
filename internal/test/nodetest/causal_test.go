package nodetest

import (
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestReplaces: a causal write supersedes what its version has seen and stays
// beside everything else, under every resolver.
func TestReplaces(t *testing.T) {
	for _, r := range []kvstore.Resolver{kvstore.LastWriterWins, kvstore.KeepSiblings} {
		t.Run(r.String(), func(t *testing.T) {
			db := launch.Open(t, "", &kvstore.Options{Conflicts: r})
			launch.Ready(t, db)
			var never kvstore.Version
			va, err := db.Put(ctx, "k", []byte("a"), kvstore.Replaces(never))
			require.NoError(t, err)
			vb, err := db.Put(ctx, "k", []byte("b"), kvstore.Replaces(never))
			require.NoError(t, err)
			require.True(t, va.Concurrent(vb))
			it, err := db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, "b", string(it.Value), "the newest")
			require.Equal(t, []string{"b", "a"}, sim.Values(it))
			require.True(t, it.Version.After(va) && it.Version.After(vb))

			// One sibling goes, the other stays.
			vc, err := db.Put(ctx, "k", []byte("c"), kvstore.Replaces(it.Siblings()[1].Version))
			require.NoError(t, err)
			it, err = db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, []string{"c", "b"}, sim.Values(it))
			require.False(t, vc.After(vb))

			// Its author's next write replaces its last one and nothing else.
			_, err = db.Put(ctx, "k", []byte("d"), kvstore.Replaces(vc))
			require.NoError(t, err)
			it, err = db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, []string{"d", "b"}, sim.Values(it))

			require.NoError(t, db.Delete(ctx, "k", kvstore.Replaces(vb)))
			it, err = db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, []string{"d"}, sim.Values(it))

			require.NoError(t, db.Delete(ctx, "k"))
			it, err = db.Get(ctx, "k")
			require.ErrorIs(t, err, kvstore.ErrNotFound)
			require.False(t, it.Version.Equal(never))
			require.NoError(t, db.Delete(ctx, "never"))

			v, err := db.Put(ctx, "k", []byte("e"), kvstore.Replaces(it.Version))
			require.NoError(t, err)
			require.True(t, v.After(it.Version))
			it, err = db.Get(ctx, "k")
			require.NoError(t, err)
			require.Equal(t, []string{"e"}, sim.Values(it))
			require.True(t, it.Version.Equal(v))
		})
	}
}

// TestMergeFunc: the merged value is a view, stored by a causal write only.
func TestMergeFunc(t *testing.T) {
	longer := func(a, b []byte) []byte {
		if len(b) > len(a) || len(a) == len(b) && string(b) > string(a) {
			return b
		}
		return a
	}
	db := launch.Open(t, "", &kvstore.Options{Conflicts: kvstore.MergeFunc(longer)})
	launch.Ready(t, db)
	for _, v := range []string{"x", "xxx", "xx"} {
		_, err := db.Put(ctx, "k", []byte(v))
		require.NoError(t, err)
	}
	it, err := db.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, "xxx", string(it.Value))
	require.Equal(t, []string{"xx", "xxx", "x"}, sim.Values(it))
	again, err := db.Get(ctx, "k")
	require.NoError(t, err)
	require.True(t, again.Version.Equal(it.Version), "reading stores nothing")
	it.Value[0] = '?' // the caller's own
	require.Equal(t, "xxx", string(it.Siblings()[1].Value))

	_, err = db.Put(ctx, "k", again.Value, kvstore.Replaces(again.Version))
	require.NoError(t, err)
	it, err = db.Get(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, []string{"xxx"}, sim.Values(it))
}

// TestUpdate: updates by many callers through all nodes add up. That is promised while
// nothing fails, and an owner that a busy machine holds up for 200 ms counts as hanging: so
// time is simulated, also for the race detector.
func TestUpdate(t *testing.T) { kvtest.Run(t, 1, nil, updatesAddUp) }

func updatesAddUp(c *kvtest.Cluster) {
	sim.AwaitMembers(c, 3)
	c.Settle()
	t, dbs := c.T, []*kvstore.DB{c.Node(0).DB(), c.Node(1).DB(), c.Node(2).DB()}
	const callers, each = 6, 30
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			for range each {
				_, err := dbs[caller%3].Update(ctx, "n", sim.Increment)
				for errors.Is(err, kvstore.ErrConflict) {
					if kvstore.OutcomeOf(err) != kvstore.NotApplied {
						break
					}
					_, err = dbs[caller%3].Update(ctx, "n", sim.Increment)
				}
				if err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	for _, db := range dbs {
		it, err := db.Get(ctx, "n")
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(callers*each), string(it.Value))
		require.Nil(t, it.Siblings())
	}
	t.Log(dbs[0].Metrics().Reruns, dbs[1].Metrics().Reruns, dbs[2].Metrics().Reruns)

	stop := errors.New("stop")
	_, err := dbs[0].Update(ctx, "n", func(kvstore.Item) ([]byte, error) { return nil, stop })
	require.ErrorIs(t, err, stop)
	_, err = dbs[0].Update(ctx, "n", sim.Increment, kvstore.Replaces(kvstore.Version{}))
	require.ErrorIs(t, err, kvstore.ErrInvalid)
}

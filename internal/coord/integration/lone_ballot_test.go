//go:build system || invariants

package integration_test

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/vclock"
)

// This file has causal Updates that meet a causal ballot which only node 0 holds. Each test uses several keys, so that
// node 0 is the first owner of some.

func forKeysOfEachOwner(t *testing.T, o *kvtest.Options, scenario func(t *testing.T, c *kvtest.Cluster, key string, counter []byte)) {
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		counter := encodeCounter(t, vclock.History{}, paxos.WriteIDForBallot(1), 1)
		for i := range 6 {
			warmUpBallots(t, c)
			scenario(t, c, fmt.Sprint("cart", i), counter)
		}
	})
}

// updateAndSettle appends to the key's value through node 0, and returns the value once all owners agree. The Update's
// function first calls during.
func updateAndSettle(t *testing.T, c *kvtest.Cluster, key string, during func()) []byte {
	_, err := db(c, 0).Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
		during()
		return concat(it.Value, []byte(" updated")), nil
	})
	require.NoError(t, err)
	c.Settle()
	merged, err := db(c, 0).Get(ctx, key, kvstore.All)
	require.NoError(t, err)
	return merged.Value
}

// The dot of the sibling beside the lone ballot covers the earlier put of the same node, which the ballot has replaced.
func TestSimCausalUpdateSparesAnEarlierPutOfTheSameNode(t *testing.T) {
	forKeysOfEachOwner(t, concatenatingCluster(3*time.Millisecond), func(t *testing.T, c *kvtest.Cluster, key string, counter []byte) {
		first := put(t, db(c, 0), key, "first", kvstore.All)
		value := updateAndSettle(t, c, key, sync.OnceFunc(func() {
			put(t, db(c, 0), key, "unseen", kvstore.Replaces(first), kvstore.All)
			strandUpdate(t, c, 0, key, counter, 200*time.Millisecond)
			_, err := db(c, 0).Put(endingAfter(t, 50*time.Millisecond), key, []byte("sibling"))
			require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err))
			get(t, db(c, 1), key, "unseen", kvstore.Strong)
			c.Heal()
		}))
		require.Contains(t, string(value), "unseen")
	})
}

// A strong write that a later Strong read has not found must not appear through the result of the Update's rerun.
func TestSimCausalUpdateRevivesNoLostBallot(t *testing.T) {
	reruns := 0
	forKeysOfEachOwner(t, concatenatingCluster(3*time.Millisecond), func(t *testing.T, c *kvtest.Cluster, key string, counter []byte) {
		put(t, db(c, 0), key, "first", kvstore.All)
		runs := 0
		isLost := false
		value := updateAndSettle(t, c, key, func() {
			defer c.Heal()
			runs++
			switch runs {
			case 1:
				strandUpdate(t, c, 0, key, counter, 200*time.Millisecond)
			case 2:
				reruns++
				c.Partition([]int{0})
				time.Sleep(time.Second)
				it, err := db(c, 1).Get(ctx, key, kvstore.Strong)
				require.NoError(t, err)
				isLost = !bytes.Contains(it.Value, counter)
			}
		})
		require.False(t, isLost && bytes.Contains(value, counter), "%s has %q", key, value)
	})
	require.Positive(t, reruns)
}

func TestSimCausalUpdateTrustsNoBallotThatItReadAtOne(t *testing.T) {
	o := concatenatingCluster(3 * time.Millisecond)
	o.Configure = func(_ int, o *kvstore.Options) {
		o.Conflicts = kvstore.MergeFunc(concat)
		o.Read = kvstore.One
	}
	for _, isCausal := range []bool{false, true} {
		forKeysOfEachOwner(t, o, func(t *testing.T, c *kvtest.Cluster, key string, lost []byte) {
			if !isCausal {
				lost = []byte("lost")
			}
			put(t, db(c, 0), key, "unseen", kvstore.All)
			strandUpdate(t, c, 0, key, lost, 200*time.Millisecond)
			get(t, db(c, 1), key, "unseen", kvstore.Strong)
			c.Heal()
			value := updateAndSettle(t, c, key, func() {})
			require.Contains(t, string(value), "unseen")
		})
	}
}

func TestSimCounterChangesStarveNoCausalUpdate(t *testing.T) {
	for _, pause := range []time.Duration{0, 30 * time.Millisecond} {
		sim.RunWhenReady(t, concatenatingCluster(8*time.Millisecond), func(t *testing.T, c *kvtest.Cluster) {
			warmUpBallots(t, c)
			require.NoError(t, db(c, 1).Counter("key").Add(ctx, 1))
			var done atomic.Bool
			var adding sync.WaitGroup
			adding.Go(func() {
				for !done.Load() {
					_ = db(c, 1).Counter("key").Add(ctx, 1) // A change that races with an Update may have an unknown outcome.
					time.Sleep(pause)
				}
			})
			defer adding.Wait()
			defer done.Store(true)
			for node := range 30 {
				_, err := db(c, node).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) { return it.Value, nil })
				require.NoError(t, err)
			}
		})
	}
}

// The Update's function changes the counter twice, so the Update takes a ballot. A change at One then reaches only a
// node that is cut off.
func TestSimOutrunUpdateDeletesOnlyWhatItHasRead(t *testing.T) {
	sim.RunWhenReady(t, concatenatingCluster(3*time.Millisecond), func(t *testing.T, c *kvtest.Cluster) {
		warmUpBallots(t, c)
		c.Partition([]int{2})
		time.Sleep(15 * time.Second)
		require.NoError(t, db(c, 2).Counter("key").Add(ctx, 100, kvstore.One))
		runs := 0
		_, err := db(c, 0).Update(ctx, "key", func(kvstore.Item) ([]byte, error) {
			runs++
			if runs <= 2 {
				require.NoError(t, db(c, 1).Counter("key").Add(ctx, 1))
			}
			return nil, kvstore.DeleteKey
		})
		require.NoError(t, err)
		require.Equal(t, 3, runs)
		c.Heal()
		c.Settle()
		count, err := db(c, 0).Counter("key").Value(ctx, kvstore.All)
		require.NoError(t, err)
		require.EqualValues(t, 100, count)
	})
}

// outrunBesideUnseenPut has an Update take a ballot, while a node that is cut off holds a put at One. The Update's
// function calls during with the number of its run, and returns text. The put must survive.
func outrunBesideUnseenPut(t *testing.T, c *kvtest.Cluster, during func(run int), after func()) {
	warmUpBallots(t, c)
	c.Partition([]int{2})
	time.Sleep(15 * time.Second)
	put(t, db(c, 2), "key", "unseen", kvstore.One)
	runs := 0
	_, err := db(c, 0).Update(ctx, "key", func(kvstore.Item) ([]byte, error) {
		runs++
		if runs <= 2 {
			require.NoError(t, db(c, 1).Counter("key").Add(ctx, 1))
		}
		during(runs)
		return []byte("updated"), nil
	})
	after()
	require.NoError(t, err)
	require.Greater(t, runs, 3)
	c.Heal()
	c.Settle()
	merged, err := db(c, 0).Get(ctx, "key", kvstore.All)
	require.NoError(t, err)
	require.Contains(t, string(merged.Value), "updated")
	require.Contains(t, string(merged.Value), "unseen")
}

func TestSimOutrunUpdateOfTextReplacesOnlyWhatItHasRead(t *testing.T) {
	sim.RunWhenReady(t, concatenatingCluster(3*time.Millisecond), func(t *testing.T, c *kvtest.Cluster) {
		outrunBesideUnseenPut(t, c, func(run int) {
			if run == 3 {
				put(t, db(c, 1), "key", "text")
			}
		}, func() {})
	})
}

// Each prepare finds a causal put that is not yet chosen.
func TestSimOutrunUpdateAmongPutsReplacesOnlyWhatItHasRead(t *testing.T) {
	sim.RunWhenReady(t, concatenatingCluster(3*time.Millisecond), func(t *testing.T, c *kvtest.Cluster) {
		counter := encodeCounter(t, vclock.History{}, paxos.WriteIDForBallot(1), 1)
		var done atomic.Bool
		var putting sync.WaitGroup
		keepPutting := func() {
			for !done.Load() {
				_, _ = db(c, 1).Put(ctx, "key", counter, kvstore.One) // Only the Update's outcome matters.
				time.Sleep(2 * time.Millisecond)
			}
		}
		outrunBesideUnseenPut(t, c, func(run int) {
			if run == 2 {
				putting.Go(keepPutting)
			}
		}, func() {
			done.Store(true)
			putting.Wait()
		})
	})
}

func TestSimOutrunUpdateKeepsItsLimitOfRuns(t *testing.T) {
	sim.RunWhenReady(t, concatenatingCluster(3*time.Millisecond), func(t *testing.T, c *kvtest.Cluster) {
		warmUpBallots(t, c)
		runs := 0
		_, err := db(c, 0).Update(ctx, "key", func(it kvstore.Item) ([]byte, error) {
			runs++
			require.NoError(t, db(c, 1).Counter("key").Add(ctx, 1))
			return it.Value, nil
		})
		require.ErrorIs(t, err, kvstore.ErrConflict)
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		require.Equal(t, 1+coord.MaxReruns, runs)
	})
}

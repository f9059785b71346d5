//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// TestSimPlainDeleteReleasesOnce: waiters spin on IfAbsent, and holders release by a plain delete.
// That delete must not act a second time, on the next holder's value.
func TestSimPlainDeleteReleasesOnce(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{MaxDelay: 3 * time.Millisecond}, func(t *testing.T, c *kvtest.Cluster) {
		var holders, turns atomic.Int64
		together(6, func(i int) {
			// With fewer turns, some histories miss the race even if the rule PlainOnce is off.
			for turns.Load() < 450 {
				_, err := db(c, i).Put(ctx, "lock", []byte{byte(i)}, kvstore.IfAbsent)
				if errors.Is(err, kvstore.ErrConflict) {
					time.Sleep(100 * time.Microsecond)
					continue
				}
				if !assert.NoError(t, err) {
					return
				}
				assert.EqualValues(t, 1, holders.Add(1))
				time.Sleep(15 * time.Millisecond)
				holders.Add(-1)
				turns.Add(1)
				assert.NoError(t, db(c, i+1).Delete(ctx, "lock"))
			}
		})
	})
}

// TestSimAmongPlainWrites: many callers keep overwriting a key. Neither they nor strong calls starve.
// An Update whose record a put has wiped out may not know its outcome, but most do.
func TestSimAmongPlainWrites(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		var done atomic.Bool
		together(13, func(i int) {
			for i > 0 && !done.Load() {
				_, err := db(c, i).Put(ctx, "hot", []byte("0"))
				assert.NoError(t, err)
			}
			for n, updated := 0, 0; i == 0 && updated < 10 && assert.Less(t, n, 20); n++ {
				_, err := db(c, n).Get(ctx, "hot", kvstore.Strong)
				assert.True(t, err == nil || errors.Is(err, kvstore.ErrNotFound), "%v", err)
				_, err = db(c, n).Update(ctx, "hot", increment)
				if err == nil {
					updated++
				} else {
					assert.ErrorContains(t, err, "another kind of write has replaced it")
					assert.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err))
				}
			}
			done.Store(true)
		})
	})
}

// TestSimCountsAmongRenewals: a counter is added to and renewed through all nodes, and once on the
// small side of a partition. Every addition counts once.
func TestSimCountsAmongRenewals(t *testing.T) {
	configure := func(i int, o *kvstore.Options) {
		if i == 2 {
			o.Read = kvstore.One // so that it can count while it is alone
		}
	}
	sim.RunWhenReady(t, &kvtest.Options{Configure: configure}, func(t *testing.T, c *kvtest.Cluster) {
		for round := range 10 {
			key := fmt.Sprint("hits", round)
			require.NoError(t, db(c, 0).Counter(key).Add(ctx, 1))
			together(6, func(i int) {
				time.Sleep(time.Duration(i*round) * 100 * time.Microsecond)
				for range 3 {
					if i < 2 {
						assert.NoError(t, db(c, i).Touch(ctx, key, time.Hour))
					} else {
						assert.NoError(t, db(c, i).Counter(key).Add(ctx, 1))
					}
				}
			})
			n, err := db(c, round).Counter(key).Value(ctx, kvstore.Quorum)
			require.NoError(t, err)
			require.EqualValues(t, 13, n)
		}

		require.NoError(t, db(c, 0).Counter("apart").Add(ctx, 1, kvstore.All))
		c.Partition([]int{0, 1}, []int{2})
		time.Sleep(20 * time.Second)
		require.NoError(t, db(c, 2).Counter("apart").Add(ctx, 10, kvstore.One))
		require.NoError(t, db(c, 0).Touch(ctx, "apart", time.Hour))
		require.NoError(t, db(c, 2).Counter("new").Add(ctx, 10, kvstore.One))
		require.NoError(t, db(c, 0).Counter("one").Add(ctx, 1))
		one, err := db(c, 0).Get(ctx, "one")
		require.NoError(t, err)
		_, err = db(c, 0).Update(ctx, "new", func(kvstore.Item) ([]byte, error) { return one.Value, nil }) // as a script creates one
		require.NoError(t, err)
		c.Heal()
		c.Settle()
		for _, key := range []string{"apart", "new"} {
			n, err := db(c, 0).Counter(key).Value(ctx, kvstore.All)
			require.NoError(t, err)
			require.EqualValues(t, 11, n, key)
		}
	})
}

// TestSimTouchKeepsLowChangesOfAPutBack: the record of a counter is plain once its own bytes have been put back.
func TestSimTouchKeepsLowChangesOfAPutBack(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		require.NoError(t, db(c, 0).Counter("key").Add(ctx, 1, kvstore.All))
		it, err := db(c, 0).Get(ctx, "key")
		require.NoError(t, err)
		put(t, db(c, 0), "key", string(it.Value), kvstore.All)

		c.Partition([]int{2})
		time.Sleep(20 * time.Second)
		require.NoError(t, db(c, 2).Counter("key").Add(ctx, 10, kvstore.One))
		time.Sleep(time.Second)
		require.NoError(t, db(c, 0).Touch(ctx, "key", time.Hour))
		c.Heal()
		time.Sleep(sim.MaxRedialTime)
		c.Settle()
		n, err := db(c, 0).Counter("key").Value(ctx, kvstore.All)
		require.NoError(t, err)
		require.EqualValues(t, 11, n)
	})
}

// withHiddenDelete runs a scenario in which the first owner of "key" has missed its delete, which is stamped so far ahead.
func withHiddenDelete(t *testing.T, ahead time.Duration, scenario func(t *testing.T, c *kvtest.Cluster, first int, deleted vclock.Dot)) {
	o := regions(20 * time.Millisecond)
	o.Configure = func(_ int, o *kvstore.Options) { o.Read, o.DataCenter = kvstore.One, "here" }
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "other", "so that there is data", kvstore.All)
		first := sim.OwnersOf(c, "key")[0]
		deleted := plainRecord(c, first, ahead, "")
		deleted.Tombstone, deleted.Value = true, nil
		copyTo(t, c, (first+1)%3, "key", deleted)
		copyTo(t, c, (first+2)%3, "key", deleted)
		scenario(t, c, first, deleted.Dot)
	})
}

// changeAfter gives the record of a change that another owner has made just after a delete.
func changeAfter(t *testing.T, deleted vclock.Dot, m crdt.Mutation) replica.Record {
	seen, dot := vclock.History{Floor: deleted}, vclock.Dot{Stamp: deleted.Stamp + 1, Actor: 1}
	state, err := crdt.State{}.See(seen).Apply(m, dot)
	require.NoError(t, err)
	return replica.FromSet(vclock.Set{History: seen.Add(dot), Siblings: []vclock.Sibling{{Dot: dot, Value: state.Append(nil)}}})
}

// TestSimHiddenChangeCountsOnce: a delete of which their coordinator has yet to hear hides two additions. A third
// carries them past the delete.
func TestSimHiddenChangeCountsOnce(t *testing.T) {
	withHiddenDelete(t, 12*time.Millisecond, func(t *testing.T, c *kvtest.Cluster, first int, _ vclock.Dot) {
		var counts [3]int64
		together(3, func(i int) {
			time.Sleep([]time.Duration{0, 4, 16}[i] * time.Millisecond)
			var err error
			counts[i], err = db(c, first).Counter("key").AddAndGet(ctx, []int64{1, 10, 100}[i], kvstore.LocalQuorum)
			assert.NoError(t, err)
		})
		require.Equal(t, [3]int64{1, 11, 111}, counts)
		n, err := db(c, first).Counter("key").Value(ctx, kvstore.All)
		require.NoError(t, err)
		require.EqualValues(t, 111, n)
	})
}

// TestSimHiddenChangeOutlastsTheDelete: an element that was carried past a delete must also outlast a change of another
// owner, which has seen the delete and neither addition.
func TestSimHiddenChangeOutlastsTheDelete(t *testing.T) {
	withHiddenDelete(t, 5*time.Millisecond, func(t *testing.T, c *kvtest.Cluster, first int, deleted vclock.Dot) {
		together(2, func(i int) {
			time.Sleep(time.Duration(i) * 10 * time.Millisecond)
			assert.NoError(t, db(c, first).Set("key").Add(ctx, []string{"x", "y"}[i], kvstore.LocalQuorum))
		})
		copyTo(t, c, (first+1)%3, "key", changeAfter(t, deleted, crdt.Mutation{Kind: crdt.SetKind, Add: []string{"z"}}))
		elements, err := db(c, first).Set("key").Elements(ctx, kvstore.All)
		require.NoError(t, err)
		require.Equal(t, []string{"x", "y", "z"}, elements)
	})
}

// TestSimHiddenChangeIsNotClaimed: a delete hides two additions, and another owner has carried only the first past it. The
// new dot of the first must not make the second look carried.
func TestSimHiddenChangeIsNotClaimed(t *testing.T) {
	withHiddenDelete(t, 15*time.Millisecond, func(t *testing.T, c *kvtest.Cluster, first int, deleted vclock.Dot) {
		var failures [2]error
		together(3, func(i int) {
			time.Sleep([]time.Duration{0, 8, 6}[i] * time.Millisecond)
			if i < 2 {
				failures[i] = db(c, first).Set("key").Add(ctx, []string{"a", "b"}[i], kvstore.LocalQuorum)
				return
			}
			held, err := probe.Store(db(c, first)).Read([]byte("key"))
			require.NoError(t, err)
			set, err := held.Set()
			require.NoError(t, err)
			state, err := crdt.Decode(set.Siblings[0].Value)
			require.NoError(t, err)
			dot := vclock.Dot{Stamp: deleted.Stamp + 1, Actor: 1}
			state, err = state.Apply(crdt.Mutation{Kind: crdt.SetKind, Add: []string{"c"}}, dot)
			require.NoError(t, err)
			carrier := replica.FromSet(set.Write(set.History, vclock.Sibling{Dot: dot, Value: state.Append(nil)}))
			together(2, func(j int) { copyTo(t, c, (first+1+j)%3, "key", carrier) })
		})
		require.NoError(t, failures[0])
		elements, err := db(c, first).Set("key").Elements(ctx, kvstore.All)
		require.NoError(t, err)
		require.Subset(t, elements, []string{"a", "c"})
		if kvstore.OutcomeOf(failures[1]) != kvstore.Unknown {
			require.Contains(t, elements, "b")
		}
	})
}

// TestSimHiddenChangeMayBeUnknown: the coordinator has missed a delete and an addition, and its clock is behind them. It
// cannot tell whether that addition has carried its own, so it must neither succeed nor count again.
func TestSimHiddenChangeMayBeUnknown(t *testing.T) {
	withHiddenDelete(t, 20*time.Millisecond, func(t *testing.T, c *kvtest.Cluster, first int, deleted vclock.Dot) {
		record := changeAfter(t, deleted, crdt.Mutation{Kind: crdt.CounterKind, Delta: 10})
		copyTo(t, c, (first+1)%3, "key", record)
		copyTo(t, c, (first+2)%3, "key", record)

		err := db(c, first).Counter("key").Add(ctx, 1, kvstore.LocalQuorum, kvstore.RequestID("id"))
		require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err))
		require.NoError(t, db(c, first).Counter("key").Add(ctx, 1, kvstore.All, kvstore.RequestID("id")))
		n, err := db(c, first).Counter("key").Value(ctx, kvstore.All)
		require.NoError(t, err)
		require.EqualValues(t, 11, n)
	})
}

// TestSimCausalDeleteAmongRenewals: a Touch keeps the version, so a delete of that version goes for it.
func TestSimCausalDeleteAmongRenewals(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		for round := range 150 {
			key := fmt.Sprint("key", round)
			v := put(t, db(c, 0), key, "value", kvstore.IfAbsent)
			together(2, func(i int) {
				if i == 0 {
					time.Sleep(time.Duration(round) * 30 * time.Microsecond)
					assert.NoError(t, db(c, round).Delete(ctx, key, kvstore.Replaces(v)))
				} else if err := db(c, round+1).Touch(ctx, key, time.Hour); err != nil {
					assert.ErrorIs(t, err, kvstore.ErrNotFound)
				}
			})
			absent(t, db(c, round), key, kvstore.All)
		}
	})
}

// TestSimLostTouchIsNotAcknowledged delays a Touch from each of its steps on. Meanwhile an Update deletes the value, and a plain
// delete wipes out the receipts. If the Update saw the old expiry, there was no moment at which the Touch could succeed.
func TestSimLostTouchIsNotAcknowledged(t *testing.T) {
	var delayed atomic.Bool
	o := &kvtest.Options{MinDelay: time.Millisecond, MaxDelay: time.Millisecond}
	o.Distance = func(from, _ int) time.Duration {
		if from == 0 && delayed.Load() {
			return time.Second
		}
		return 0
	}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		missed := 0
		for step := range 16 {
			key := fmt.Sprint("session", step)
			put(t, db(c, 0), key, "v", kvstore.All)
			touched := make(chan error, 1)
			go func() { touched <- db(c, 0).Touch(ctx, key, time.Hour) }()
			time.Sleep(time.Duration(step) * 500 * time.Microsecond)
			delayed.Store(true)
			var seen kvstore.Item
			_, err := db(c, 1).Update(ctx, key, func(it kvstore.Item) ([]byte, error) {
				seen = it
				return nil, kvstore.DeleteKey
			})
			require.NoError(t, err)
			require.NoError(t, db(c, 1).Delete(ctx, key))
			delayed.Store(false)
			err = <-touched
			if seen.Expires.IsZero() {
				missed++
				require.Error(t, err, "step %d", step)
			}
			c.Settle()
		}
		require.Positive(t, missed)
	})
}

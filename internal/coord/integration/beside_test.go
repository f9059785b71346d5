//go:build system || invariants

package integration_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// This file has the calls that meet other keys' writes, and writes of their own key at a low level.

// TestSimOtherKeysOvertakeNoWrite: while a write is on its way, the owners put newer writes of other keys into
// the table that has the key's old value.
func TestSimOtherKeysOvertakeNoWrite(t *testing.T) {
	for name, sync := range map[string]kvstore.SyncPolicy{"synced": kvstore.SyncAlways, "async": kvstore.SyncEvery(time.Second)} {
		t.Run(name, func(t *testing.T) {
			o := regions(40 * time.Millisecond)
			o.Configure = func(_ int, o *kvstore.Options) { o.Sync = sync }
			sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
				far := db(c, 2)
				flushAfter := func(d time.Duration, write func()) {
					put(t, far, "key", "1", kvstore.All)
					time.Sleep(time.Second) // or a ballot would expect more plain writes, and start again
					together(3, func(i int) {
						if i == 2 {
							write()
							return
						}
						time.Sleep(d)
						for n := range 40 {
							require.NoError(t, probe.StoreLocally(db(c, i), fmt.Sprint("other", n), nil, probe.Store(db(c, i)).Clock.TimestampForMessage()))
						}
						require.NoError(t, probe.Flush(db(c, i)))
					})
				}
				before := far.Metrics()
				flushAfter(time.Millisecond, func() { put(t, far, "key", "2") })
				flushAfter(60*time.Millisecond, func() {
					_, err := far.Update(ctx, "key", increment)
					require.NoError(t, err)
				})
				require.Equal(t, before.Restamps, far.Metrics().Restamps)
				require.Equal(t, before.Outbid, far.Metrics().Outbid)
			})
		})
	}
}

// TestSimLosingBallotKeepsLowWrites: a ballot takes in a write that only its own node has, and reaches no other.
// A higher one is chosen without either.
func TestSimLosingBallotKeepsLowWrites(t *testing.T) {
	add := func(node *kvstore.DB, key string, level kvstore.Consistency) error {
		return node.Set(key).Add(ctx, fmt.Sprint(level), level)
	}
	putBeside := func(node *kvstore.DB, key string, level kvstore.Consistency) error {
		_, err := node.Put(ctx, key, fmt.Append(nil, level), kvstore.Replaces(kvstore.Version{}), level)
		return err
	}
	for name, scene := range map[string]struct {
		write  func(*kvstore.DB, string, kvstore.Consistency) error
		ballot func(*kvstore.DB, string)
	}{
		"a change":  {add, func(node *kvstore.DB, key string) { _ = add(node, key, kvstore.Quorum) }},
		"a Touch":   {add, func(node *kvstore.DB, key string) { _ = node.Touch(ctx, key, time.Hour) }},
		"a no-op":   {putBeside, func(node *kvstore.DB, key string) { _, _ = node.Get(ctx, key, kvstore.Strong) }},
		"its state": {add, func(node *kvstore.DB, key string) { _, _ = node.Update(ctx, key, keep) }},
	} {
		t.Run(name, func(t *testing.T) {
			o := farApart
			o.Configure = func(_ int, o *kvstore.Options) { o.Read, o.MaxRequest = kvstore.One, time.Second }
			sim.RunWhenReady(t, &o, func(t *testing.T, c *kvtest.Cluster) {
				const keys = 60 // of which some have node 0 as their first owner, and some meet the cut at the right moment
				key := func(k int) string { return fmt.Sprint("key", k) }
				together(keys, func(k int) { require.NoError(t, scene.write(db(c, 0), key(k), kvstore.All)) })
				c.Partition([]int{0})
				var acknowledged [keys]atomic.Bool
				together(keys+1, func(k int) {
					if k < keys {
						acknowledged[k].Store(scene.write(db(c, 0), key(k), kvstore.One) == nil)
					}
					time.Sleep(250 * time.Millisecond)
				})
				c.Heal()
				together(keys+1, func(k int) {
					if k == keys {
						time.Sleep(keys * 4 * time.Millisecond)
						c.Partition([]int{0})
						return
					}
					time.Sleep(time.Duration(k) * 4 * time.Millisecond)
					scene.ballot(db(c, 0), key(k))
				})
				together(keys, func(k int) { scene.ballot(db(c, 1), key(k)) })
				c.Heal()
				c.Settle()
				made := 0
				for k := range keys {
					if acknowledged[k].Load() {
						made++
						requireWriteAtOne(t, db(c, 1), key(k))
					}
				}
				require.Positive(t, made)
			})
		})
	}
}

func keep(it kvstore.Item) ([]byte, error) { return it.Value, nil }

func requireWriteAtOne(t *testing.T, node *kvstore.DB, key string) {
	it, err := node.Get(ctx, key, kvstore.All)
	require.NoError(t, err)
	all := string(it.Value)
	for _, sibling := range it.Siblings() {
		all += string(sibling.Value)
	}
	require.Contains(t, all, fmt.Sprint(kvstore.One), key)
}

// TestSimChosenBallotReplacesLowChanges: the change that a ballot has left beside its record does not outlast the TTL.
func TestSimChosenBallotReplacesLowChanges(t *testing.T) {
	o := farApart
	o.Configure = func(_ int, o *kvstore.Options) { o.Read = kvstore.One }
	sim.RunWhenReady(t, &o, func(t *testing.T, c *kvtest.Cluster) {
		require.NoError(t, db(c, 0).Counter("key").Add(ctx, 1, kvstore.One))
		promise(t, c, "key", 0, 1, 2) // so the owners' answers are contested
		require.NoError(t, db(c, 0).Counter("key").Add(ctx, 1, kvstore.TTL(time.Second)))
		it, err := db(c, 1).Get(ctx, "key")
		require.NoError(t, err)
		require.Empty(t, it.Siblings())
		time.Sleep(time.Second)
		absent(t, db(c, 1), "key")
	})
}

// TestSimLosingUpdateKeepsLowChange: an Update makes text of a counter whose last change only its own node has.
// That node is cut off before the accept, and the others choose a higher ballot.
func TestSimLosingUpdateKeepsLowChange(t *testing.T) {
	o := regions(20 * time.Millisecond)
	o.Configure = func(_ int, o *kvstore.Options) { o.Read = kvstore.One }
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		require.NoError(t, db(c, 0).Counter("key").Add(ctx, 1, kvstore.All))
		owner := probe.Store(db(c, 0))
		dot := vclock.Dot{Stamp: owner.Clock.CurrentNonzeroTimestamp() + 1, Actor: owner.Self.CausalActor()}
		change := vclock.Sibling{Dot: dot, Value: encodeCounter(t, vclock.History{}, dot, 10)}
		copyTo(t, c, 0, "key", replica.FromSet(vclock.Set{}.Write(vclock.History{}, change)))
		time.Sleep(time.Millisecond)

		_, err := db(c, 0).Update(ctx, "key", func(kvstore.Item) ([]byte, error) {
			c.Partition([]int{0})
			return []byte("text"), nil
		})
		require.Error(t, err)
		require.NoError(t, db(c, 1).Counter("key").Add(ctx, 100))
		c.Heal()
		c.Settle()
		sim.AwaitConnections(c)
		count, err := db(c, 1).Counter("key").Value(ctx, kvstore.All)
		require.NoError(t, err)
		require.EqualValues(t, 111, count)
	})
}

func encodeCounter(t *testing.T, seen vclock.History, dot vclock.Dot, count int64) []byte {
	state, err := crdt.State{}.See(seen).Apply(crdt.Mutation{Kind: crdt.CounterKind, Delta: count}, dot)
	require.NoError(t, err)
	return state.Append(nil)
}

// TestSimReplacedValueIsNoSibling: a ballot has made a counter of a causal put, which is still stored beside it. An
// Update replaces both. Its node is cut off one round trip later in each run, until the Update succeeds.
func TestSimReplacedValueIsNoSibling(t *testing.T) {
	const distance = 20 * time.Millisecond
	unrelated := encodeCounter(t, vclock.History{}, paxos.WriteIDForBallot(1), 8)
	for name, next := range map[string][]byte{"text": []byte("new"), "another counter": unrelated} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, regions(distance), func(t *testing.T, c *kvtest.Cluster) {
				awaitWhole(c)
				for trips := range 10 {
					key := fmt.Sprint("key", trips)
					counter := storeCounterBesideOriginal(t, c, key)
					ended := make(chan error, 1)
					go func() {
						_, err := db(c, 0).Update(ctx, key, func(kvstore.Item) ([]byte, error) { return next, nil })
						ended <- err
					}()
					time.Sleep(distance*7/2 + time.Duration(trips)*2*distance)
					c.Partition([]int{0})
					updateErr := <-ended
					it, err := db(c, 1).Get(ctx, key, kvstore.Strong)
					require.NoError(t, err)
					require.Empty(t, it.Siblings())
					if updateErr == nil {
						require.Equal(t, next, it.Value)
						return
					}
					require.Contains(t, [][]byte{[]byte("7"), counter, next}, it.Value)
					c.Heal()
					c.Settle()
					awaitConnections(c)
				}
				t.Fatal("no Update has succeeded")
			})
		})
	}
}

// awaitConnections waits until all nodes are connected. Settle waits only for gossip, which can be faster than a redial.
func awaitConnections(c *kvtest.Cluster) {
	start := c.Now()
	for _, n := range c.Running() {
		for peer := range c.Nodes() {
			for !probe.Cluster(n.DB()).View().Nodes[peer].Up() {
				require.Less(c.T, c.Now()-start, time.Minute, "the nodes do not reconnect")
				time.Sleep(50 * time.Millisecond)
			}
		}
	}
}

// storeCounterBesideOriginal puts the number 7, and gives node 0 the record of a ballot that has added 1 to it.
func storeCounterBesideOriginal(t *testing.T, c *kvtest.Cluster, key string) (counter []byte) {
	number := put(t, db(c, 0), key, "7", kvstore.Replaces(kvstore.Version{}), kvstore.All)
	found := paxos.PrepareResult{Ballot: promise(t, c, key, 0, 1, 2)}
	found.Set = found.Write(vclock.History{}, vclock.Sibling{Dot: number.Clock().Max(), Value: []byte("7")})
	counter = encodeCounter(t, found.History, paxos.WriteIDForBallot(found.Ballot), 8)
	value := paxos.ProposedValue{Sibling: vclock.Sibling{Value: counter}, Causal: true}
	record := new(paxos.Proposal).BuildRecordAndMarkSent(&found, value)
	copyTo(t, c, 0, key, replica.FromSet(found.KeepReplacedCausalSiblings(record)))
	return counter
}

// TestSimLowChangesStarveNoUpdate: each Update resets a counter, and its prepares keep finding new changes at One.
func TestSimLowChangesStarveNoUpdate(t *testing.T) {
	o := regions(20 * time.Millisecond)
	o.Configure = func(_ int, o *kvstore.Options) { o.Read = kvstore.One }
	reset := encodeCounter(t, vclock.History{}, paxos.WriteIDForBallot(1), 1)
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		stop := keepCalling(15*time.Millisecond, func() { _ = db(c, 0).Counter("key").Add(ctx, 1, kvstore.One) })
		defer stop()
		began := c.Now()
		for i := range 9 {
			time.Sleep(100 * time.Millisecond)
			_, err := db(c, i).Update(ctx, "key", func(kvstore.Item) ([]byte, error) { return reset, nil })
			require.NoError(t, err)
		}
		t.Logf("the Updates and their pauses took %v", c.Now()-began)
	})
}

// TestSimLowChangesFailNoOthers: they are newer than a ballot by the time that its record arrives, but stand beside it.
func TestSimLowChangesFailNoOthers(t *testing.T) {
	o := regions(55 * time.Millisecond)
	o.Configure = func(_ int, o *kvstore.Options) { o.Read = kvstore.One }
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		var added atomic.Int64
		together(5, func(i int) {
			level := []kvstore.Consistency{kvstore.Quorum, kvstore.Quorum, kvstore.One, kvstore.One, kvstore.One}[i]
			for end := c.Now() + 10*time.Second; c.Now() < end; time.Sleep(time.Duration(20+i) * time.Millisecond) {
				require.NoError(t, db(c, i).Counter("key").Add(ctx, 1, level))
				added.Add(1)
			}
		})
		n, err := db(c, 0).Counter("key").Value(ctx, kvstore.All)
		require.NoError(t, err)
		require.Equal(t, added.Load(), n)
	})
}

// TestSimDistantChangesAreSeldomInDoubt: each node makes changes at a majority and at One. A change is in doubt if
// its ballot is preempted, and one at One then merges the receipts away. So leases must outlast the queues at other
// owners.
func TestSimDistantChangesAreSeldomInDoubt(t *testing.T) {
	o := regions(150 * time.Millisecond)
	o.Configure = func(_ int, o *kvstore.Options) { o.Read = kvstore.One }
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		var added, inDoubt, atMajority atomic.Int64
		together(6, func(i int) {
			level := []kvstore.Consistency{kvstore.Quorum, kvstore.One}[i/3]
			for end := c.Now() + time.Minute; c.Now() < end; time.Sleep(time.Duration(20+i) * time.Millisecond) {
				switch kvstore.OutcomeOf(db(c, i).Counter("key").Add(ctx, 1, level)) {
				case kvstore.Applied:
					added.Add(1)
				case kvstore.Unknown:
					inDoubt.Add(1)
				}
				if level == kvstore.Quorum {
					atMajority.Add(1)
				}
			}
		})
		t.Logf("%d of %d changes at a majority are in doubt", inDoubt.Load(), atMajority.Load())
		require.Less(t, inDoubt.Load(), atMajority.Load()/20)
		n, err := db(c, 0).Counter("key").Value(ctx, kvstore.All)
		require.NoError(t, err)
		require.GreaterOrEqual(t, n, added.Load())
		require.LessOrEqual(t, n, added.Load()+inDoubt.Load())
	})
}

// TestSimNoOpAsksEveryLiveOwner: promises that were never used push a no-op above a write that only the third owner
// has.
func TestSimNoOpAsksEveryLiveOwner(t *testing.T) {
	o := &kvtest.Options{Distance: func(a, b int) time.Duration { return time.Duration(a/2+b/2) * 30 * time.Millisecond }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "key", "old", kvstore.All)
		time.Sleep(time.Second)
		copyTo(t, c, 2, "key", plainRecord(c, 2, 0, "new"))
		time.Sleep(20 * time.Millisecond)
		promise(t, c, "key", 0, 1)
		_, err := db(c, 0).Get(ctx, "key", kvstore.Strong)
		require.NoError(t, err)
		get(t, db(c, 0), "key", "new", kvstore.All)
	})
}

// TestSimFindingNothingKeepsLowChanges: a counter's first change is at a node that is cut off, and the other owners
// have a promise above it that was never used.
func TestSimFindingNothingKeepsLowChanges(t *testing.T) {
	for name, findNothing := range map[string]func(*kvstore.DB) error{
		"Touch": func(node *kvstore.DB) error { return node.Touch(ctx, "key", time.Hour) },
		"Touch in a session": func(node *kvstore.DB) error {
			return node.Touch(kvstore.WithSession(ctx), "key", time.Hour)
		},
		"an Update that declines": func(node *kvstore.DB) error {
			_, err := node.Update(ctx, "key", func(kvstore.Item) ([]byte, error) { return nil, kvstore.ErrNotFound })
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				c.Partition([]int{0})
				time.Sleep(20 * time.Second)
				require.NoError(t, db(c, 0).Counter("key").Add(ctx, 17, kvstore.One))
				time.Sleep(time.Second)
				promise(t, c, "key", 1, 2)
				require.ErrorIs(t, findNothing(db(c, 1)), kvstore.ErrNotFound)
				c.Heal()
				c.Settle()
				n, err := db(c, 1).Counter("key").Value(ctx, kvstore.All)
				require.NoError(t, err)
				require.EqualValues(t, 17, n)
			})
		})
	}
}

// TestSimLowCausalWriteWaitsForANoOp: a distant Strong get re-proposes a value while a write at One replaces it.
func TestSimLowCausalWriteWaitsForANoOp(t *testing.T) {
	const distance = 110 * time.Millisecond
	o := regions(distance)
	o.Nodes = 2
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		for after := 20 * time.Millisecond; after < 12*distance; after += 50 * time.Millisecond {
			key := after.String()
			old, err := db(c, 1).Put(ctx, key, []byte("old"), kvstore.Replaces(kvstore.Version{}))
			require.NoError(t, err)
			promise(t, c, key, 0, 1) // so the owners' answers are contested
			together(2, func(i int) {
				var err error
				if i == 0 {
					_, err = db(c, 0).Get(ctx, key, kvstore.Strong)
				} else {
					time.Sleep(after)
					_, err = db(c, 1).Put(ctx, key, []byte("new"), kvstore.Replaces(old), kvstore.One)
				}
				require.NoError(t, err)
			})
			it, err := db(c, 0).Get(ctx, key, kvstore.All)
			require.NoError(t, err)
			require.Empty(t, it.Siblings(), key)
		}
	})
}

// TestSimLowWritesYieldSideBySide: a stream of ballots keeps a key held. Each causal write yields to that for a moment, and
// they would fall behind if they did so in turn.
func TestSimLowWritesYieldSideBySide(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "other", "so that there is data", kvstore.All)
		s := probe.Store(db(c, 0))
		s.Ballots.Prepare(time.Now(), &paxos.Prepare{Key: "key", Token: ring.Token("key"), Ballot: s.Clock.CurrentNonzeroTimestamp(), Lease: time.Hour,
			Decided: func(replica.Status, uint64) {}})
		began := c.Now()
		together(30, func(i int) { put(t, db(c, 0), "key", fmt.Sprint(i), kvstore.Replaces(kvstore.Version{}), kvstore.One) })
		require.Less(t, c.Now()-began, 500*time.Millisecond)
	})
}

// TestSimCausalWritesShareABallot: many causal writes of a key meet a promise at once. With a ballot for each, the last
// one would wait for two round trips of every other.
func TestSimCausalWritesShareABallot(t *testing.T) {
	const distance, writes = 40 * time.Millisecond, 30
	sim.RunWhenReady(t, regions(distance), func(t *testing.T, c *kvtest.Cluster) {
		put(t, db(c, 0), "other", "so that there is data", kvstore.All)
		promise(t, c, "key", 0, 1, 2)
		began := c.Now()
		together(writes, func(i int) { put(t, db(c, 0), "key", fmt.Sprint(i), kvstore.Replaces(kvstore.Version{})) })
		require.Less(t, c.Now()-began, 20*distance)
		it, err := db(c, 1).Get(ctx, "key", kvstore.All)
		require.NoError(t, err)
		require.Len(t, it.Siblings(), writes)
	})
}

// TestSimConditionNeedsItsSession: the session's write is only at a node that the others cannot reach.
func TestSimConditionNeedsItsSession(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		c.Partition([]int{0})
		time.Sleep(20 * time.Second)
		inSession := kvstore.WithSession(ctx)
		_, err := db(c, 0).Put(inSession, "key", []byte("first"), kvstore.One)
		require.NoError(t, err)
		_, err = db(c, 1).Put(inSession, "key", []byte("second"), kvstore.IfAbsent)
		require.ErrorIs(t, err, kvstore.ErrUnavailable)
		require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err))
		_, err = db(c, 1).Update(inSession, "key", keep)
		require.ErrorIs(t, err, kvstore.ErrUnavailable)
	})
}

// TestCallsAtAllSeeWritesAtOne: a write at One and a read at All intersect, also if the read is part of a call
// that takes a ballot.
func TestCallsAtAllSeeWritesAtOne(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Read = kvstore.One }}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		awaitWhole(c)
		for i := range 12 {
			writer, reader := i%3, (i+1)%3
			count, text := fmt.Sprint("count", i), fmt.Sprint("text", i)
			c.Partition([]int{writer})
			require.NoError(t, db(c, writer).Counter(count).Add(ctx, 1, kvstore.One))
			put(t, db(c, writer), text, "1", kvstore.One)
			c.Heal()

			sum, err := db(c, reader).Counter(count).AddAndGet(ctx, 1, kvstore.All)
			require.NoError(t, err)
			require.EqualValues(t, 2, sum)
			it, err := db(c, reader).Update(ctx, text, increment, kvstore.All)
			require.NoError(t, err)
			require.Equal(t, "2", string(it.Value))
			c.Settle()
		}
	})
}

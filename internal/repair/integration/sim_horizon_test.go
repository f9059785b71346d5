//go:build system || invariants

package integration_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/ring"
)

// zombies counts reads of deleted keys, at One and at Quorum of each node, that do
// not say that there is nothing.
func zombies(c *kvtest.Cluster, keys []string) (n int) {
	for _, key := range keys {
		for _, node := range c.Nodes() {
			for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum} {
				if _, err := node.DB().Get(ctx, key, level); !errors.Is(err, kvstore.ErrNotFound) {
					n++
				}
			}
		}
	}
	return n
}

// deleteAll puts keys, lets a node go, and deletes them.
func deleteAll(c *kvtest.Cluster, keys int, away int) (deleted []string) {
	sim.AwaitMembers(c, len(c.Nodes()))
	c.Settle()
	for i := range keys {
		sim.PutTestValue(c, i%3, fmt.Sprint("key", i), i)
		sim.PutTestValue(c, i%3, fmt.Sprint("kept", i), i)
	}
	time.Sleep(time.Second)
	if away >= 0 {
		c.Crash(away)
		time.Sleep(20 * time.Second)
	}
	for i := range keys {
		n := i % len(c.Nodes())
		if n == away {
			n = (n + 1) % len(c.Nodes())
		}
		deleted = append(deleted, fmt.Sprint("key", i))
		require.NoError(c.T, c.Node(n).Delete(ctx, deleted[i]))
	}
	return deleted
}

// TestSimTombstonesGo: none is gone before a round has had time, and while an owner of the
// key is away every other owner keeps it, however long; those of other keys go. Within
// two rounds after all owners are up none is left. What was not deleted stays.
func TestSimTombstonesGo(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, nodes := range []int{1, 3, 4} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: nodes}, func(c *kvtest.Cluster) {
				if nodes == 1 {
					c.Settle()
					for i := range 50 {
						sim.PutTestValue(c, 0, fmt.Sprint("key", i), i)
						require.NoError(c.T, c.Node(0).Delete(ctx, fmt.Sprint("key", i)))
					}
					require.Equal(c.T, 50, sim.CompactAndCountTombstones(c))
					time.Sleep(sim.TwoRounds)
					require.Zero(c.T, sim.CompactAndCountTombstones(c))
					return
				}
				away := nodes - 1
				deleted := deleteAll(c, 100, away)
				time.Sleep(time.Second)
				require.Equal(c.T, buried(c, deleted, -1), sim.CompactAndCountTombstones(c), "no round has had time")
				for _, d := range []time.Duration{sim.TwoRounds, 10 * time.Minute} {
					time.Sleep(d)
					require.Equal(c.T, buried(c, deleted, away), sim.CompactAndCountTombstones(c))
				}
				c.Restart(away)
				c.Settle()
				require.Subset(c.T, slices.Collect(maps.Keys(sim.LocalRecords(c, 0))), owned(c, deleted, 0, away))
				time.Sleep(sim.TwoRounds)
				require.Zero(c.T, sim.CompactAndCountTombstones(c))
				require.Zero(c.T, zombies(c, deleted))
				for i := range 100 {
					sim.RequireTestValue(c, i%nodes, fmt.Sprint("kept", i), i, kvstore.All)
				}
				require.Empty(c.T, sim.ConvergenceViolations(c, clustercheck.Purged))
			})
		})
	}
}

// owned are those of the keys that all of the nodes own.
func owned(c *kvtest.Cluster, keys []string, nodes ...int) (all []string) {
	for _, key := range keys {
		owners := sim.OwnersOf(c, key)
		if !slices.ContainsFunc(nodes, func(n int) bool { return !slices.Contains(owners, n) }) {
			all = append(all, key)
		}
	}
	return all
}

// buried is how many tombstones the running nodes keep of the deleted keys: each of them
// one of those that it owns together with the node that is away, if any.
func buried(c *kvtest.Cluster, deleted []string, away int) (n int) {
	for _, node := range c.Nodes() {
		switch {
		case !node.Runs():
		case away < 0:
			n += len(owned(c, deleted, node.Index))
		default:
			n += len(owned(c, deleted, node.Index, away))
		}
	}
	return n
}

// TestSimRoundsBesideDamage: one partition is damaged at all owners, so that nobody can
// bring it back. Tombstones of the others, of the same owners, go all the same.
func TestSimRoundsBesideDamage(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		deleted := deleteAll(c, 100, -1)
		time.Sleep(time.Second)
		lost := 0
		for _, n := range c.Nodes() {
			with, err := probe.MarkPartitionLost(n.DB(), deleted[0], deleted...)
			require.NoError(c.T, err)
			lost = 1 + with
		}
		time.Sleep(sim.TwoRounds)
		require.Equal(c.T, 3, sim.CountIncompletePartitions(c))
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.Compact(n.DB()))
			require.Equal(c.T, lost, int(n.DB().Metrics().Engine.Tombstones))
		}
		require.Less(c.T, lost, len(deleted)/4)
	})
}

// TestSimAwayForAYear: a node that was away for a year, without hints for it, brings
// nothing back that was deleted meanwhile, whatever was purged when. The others live
// through the year, write and delete: each day is 12 seconds, and then their clocks
// are put forward to the next one.
func TestSimAwayForAYear(t *testing.T) {
	effort.SkipInQuickRun(t)
	const days, day = 365, 24 * time.Hour
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		for i := range days {
			sim.PutTestValue(c, i%3, fmt.Sprint("day", i), i)
		}
		deleted := deleteAll(c, 100, 2)
		for i := range days {
			for n := range 2 {
				c.Skew(n, day*time.Duration(i+1))
			}
			time.Sleep(12*time.Second + 41)
			deleted = append(deleted, fmt.Sprint("day", i))
			require.NoError(c.T, c.Node(i%2).Delete(ctx, fmt.Sprint("day", i)))
			sim.PutTestValue(c, i%2, fmt.Sprint("written", i), i)
			if i%10 > 0 {
				deleted = append(deleted, fmt.Sprint("written", i-1)) // which the node never saw
				require.NoError(c.T, c.Node(i%2).Delete(ctx, fmt.Sprint("written", i-1)))
			}
			if i%50 == 0 {
				require.Equal(c.T, 2*len(deleted), sim.CompactAndCountTombstones(c))
			}
		}
		c.Skew(2, days*day)
		c.Restart(2)
		c.Settle()
		require.Zero(c.T, tombstonesWhile(c, deleted))
		for i := range 100 {
			sim.RequireTestValue(c, i%3, fmt.Sprint("kept", i), i, kvstore.All)
		}
		for i := 9; i < days; i += 10 {
			sim.RequireTestValue(c, i%3, fmt.Sprint("written", i), i, kvstore.All)
		}
		require.Empty(c.T, sim.ConvergenceViolations(c, clustercheck.Purged))
	})
}

// tombstonesWhile watches the deleted keys until the tombstones are gone, two rounds
// later, and gives how many are left.
func tombstonesWhile(c *kvtest.Cluster, deleted []string) int {
	for start := c.Now(); c.Now()-start < sim.TwoRounds; time.Sleep(3*time.Second + 41) {
		sim.CompactAndCountTombstones(c)
		quorum := 0
		for _, key := range deleted[:10] {
			if _, err := c.Node(2).DB().Get(ctx, key); err == nil {
				quorum++
			}
		}
		require.Zero(c.T, quorum)
	}
	n := sim.CompactAndCountTombstones(c)
	require.Zero(c.T, zombies(c, deleted))
	return n
}

// TestSimLateHint: a hint that was kept far away for a year, by a node that is no
// owner, does not bring back what was deleted, and is given up.
func TestSimLateHint(t *testing.T) {
	for _, closes := range []bool{true, false} {
		t.Run(fmt.Sprint("closes ", closes), func(t *testing.T) {
			if !closes {
				sim.DisableRule(t, defences.RefuseClosed)
			}
			sim.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 4)
				c.Settle()
				r := c.Node(0).DB().Ring()
				key, owner, keeper := "", 0, 0 // a key whose first fallback is node 3
				for i := 0; key == ""; i++ {
					k := fmt.Sprint("key", i)
					list := r.AppendPreference(nil, r.Partition(ring.Token(k)))
					if r.Nodes()[list[3]].ID == c.Node(3).ID() && r.Nodes()[list[0]].ID != c.Node(0).ID() {
						key, keeper = k, 3
						for n := range 3 {
							if c.Node(n).ID() == r.Nodes()[list[0]].ID {
								owner = n
							}
						}
					}
				}
				c.Crash(owner)
				time.Sleep(20 * time.Second)
				sim.PutTestValue(c, 0, key, 1)
				time.Sleep(30 * time.Second)
				require.NotZero(c.T, c.Node(keeper).DB().Metrics().PendingHints)
				c.Stop(keeper)
				c.Restart(owner)
				time.Sleep(time.Minute) // exchanges bring it
				require.NoError(c.T, c.Node(0).Delete(ctx, key, kvstore.All))
				time.Sleep(sim.TwoRounds + 30*time.Second)
				require.Zero(c.T, sim.CompactAndCountTombstones(c))
				c.Restart(keeper)
				c.Settle()
				sim.AwaitHintsDelivered(c, time.Minute)
				_, err := c.Node(owner).DB().Get(ctx, key, kvstore.One)
				if closes {
					require.ErrorIs(c.T, err, kvstore.ErrNotFound)
					require.NotZero(c.T, c.Node(keeper).DB().Metrics().HintsRefused)
				} else {
					require.NoError(c.T, err, "the test finds what the closed timestamp is for")
				}
			})
		})
	}
}

// TestSimNoMerge: rounds in which the owners do not merge bring back what was
// deleted, so the tests above can fail.
func TestSimNoMerge(t *testing.T) {
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.DisableRule(t, defences.HorizonMerge)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		deleted := deleteAll(c, 20, 2)
		c.Restart(2)
		c.Settle()
		time.Sleep(sim.TwoRounds)
		require.Zero(c.T, sim.CompactAndCountTombstones(c))
		require.NotZero(c.T, zombies(c, deleted))
	})
}

// TestSimExpiredSiblings: an owner that has forgotten what expired behind the horizon,
// plainly or as siblings, agrees with those that have not yet: reads go on, and
// nothing is written back to it.
func TestSimExpiredSiblings(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		keys := []string{"plain", "siblings"}
		_, err := c.Node(0).Put(ctx, keys[0], []byte("v"), kvstore.All, kvstore.TTL(time.Second))
		require.NoError(c.T, err)
		for i := range 2 {
			_, err = c.Node(i).Put(ctx, keys[1], []byte("v"), kvstore.All, kvstore.TTL(time.Second), kvstore.Replaces(kvstore.Version{}))
			require.NoError(c.T, err)
		}
		time.Sleep(sim.TwoRounds)
		require.Len(c.T, sim.LocalRecords(c, 0), 2)
		require.NoError(c.T, probe.Compact(c.Node(0).DB()))
		require.Empty(c.T, sim.LocalRecords(c, 0))
		require.Len(c.T, sim.LocalRecords(c, 1), 2)
		readRepairs := func() (n uint64) {
			for _, node := range c.Nodes() {
				n += node.DB().Metrics().WriteBacks
			}
			return n
		}
		before := readRepairs()
		for _, key := range keys {
			for _, node := range c.Nodes() {
				for _, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.All} {
					_, err := node.DB().Get(ctx, key, level)
					require.ErrorIs(c.T, err, kvstore.ErrNotFound)
				}
			}
		}
		require.Equal(c.T, before, readRepairs())
		bytes, err := probe.RunAntiEntropy(c.Node(1).DB())
		require.NoError(c.T, err)
		require.Less(c.T, bytes, 1<<10)
		require.Empty(c.T, sim.LocalRecords(c, 0))
	})
}

// TestSimRoutineBytes: a routine exchange of what is equal and behind the horizon moves
// next to nothing and reads no table.
func TestSimRoutineBytes(t *testing.T) {
	effort.SkipInQuickRun(t)
	keys := 50_000
	if effort.IsTortureRun() {
		keys = 1_000_000
	}
	var tableReads atomic.Int64
	o := &kvtest.Options{Nodes: 2, Stall: 2 * time.Minute, Configure: func(_ int, o *kvstore.Options) {
		o.MemoryBytes, o.Partitions = 64<<20, 4096
		o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
				tableReads.Add(1)
			}
			return nil
		})
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		sim.FillAllNodesWithSameKeys(c, keys)
		time.Sleep(sim.TwoRounds)
		require.NotZero(c.T, tableReads.Load(), "they are counted")
		tableReads.Store(0)
		most := 0
		for range 100 {
			bytes, err := probe.RunAntiEntropy(c.Node(0).DB())
			require.NoError(c.T, err)
			most = max(most, bytes)
		}
		c.T.Logf("%d keys: at most %d bytes", keys, most)
		require.Less(c.T, most, 1<<10, "64 KiB would do")
		require.Zero(c.T, tableReads.Load())
	})
}

// TestSimStormHorizon: storms over few keys, with rounds, purges and a node that is
// away now and then: what is deleted stays so, what was acknowledged is there.
func TestSimStormHorizon(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunSeedsOfSlowTest(t, 10, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Loss: 0.02, Configure: func(_ int, o *kvstore.Options) {
			o.MaxRequest, o.MemoryBytes = time.Second, 1<<20
		}}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			c.Ready()
			w := &sim.RandomClients{C: c, Keys: 10, Nodes: []int{0, 1, 2}, ThinkTime: 200 * time.Millisecond}
			w.Start(4)
			defer w.Stop()
			for range 6 {
				c.Storm(20 * time.Second)
				time.Sleep(25 * time.Second)
				sim.CompactAndCountTombstones(c)
			}
			w.Stop()
			time.Sleep(2 * time.Second) // a write whose answer was lost becomes a hint only after MaxRequest
			c.Settle()
			for start := c.Now(); sim.CompactAndCountTombstones(c) > 0; time.Sleep(7 * time.Second) { // messages are lost, rounds too
				require.Less(c.T, c.Now()-start, 10*time.Minute)
			}
			sim.AwaitConvergence(c, 2*time.Minute)
			require.Empty(c.T, sim.ConvergenceViolations(c, clustercheck.Purged))
			c.Check()
		})
	})
}

// TestSimSessionAfterPurge: a session that has seen a value, and the delete, goes on
// when the delete is forgotten.
func TestSimSessionAfterPurge(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		session := kvstore.WithSession(ctx)
		db := c.Node(0).DB()
		_, err := db.Put(session, "key", []byte("v"))
		require.NoError(c.T, err)
		require.NoError(c.T, db.Delete(ctx, "key"))
		_, err = db.Get(session, "key", kvstore.Quorum)
		require.ErrorIs(c.T, err, kvstore.ErrNotFound)
		time.Sleep(sim.TwoRounds)
		require.Zero(c.T, sim.CompactAndCountTombstones(c))
		for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum, kvstore.All} {
			for _, n := range c.Nodes() {
				_, err = n.DB().Get(session, "key", level)
				require.ErrorIs(c.T, err, kvstore.ErrNotFound)
			}
		}
	})
}

// TestSimSessionAfterPurgeAndNewCounter: the record of the counter has no floor, and so lacks the delete that the session
// has seen. One of the nodes is no owner.
func TestSimSessionAfterPurgeAndNewCounter(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 4}, func(t *testing.T, c *kvtest.Cluster) {
		session := kvstore.WithSession(ctx)
		require.NoError(t, c.Node(0).DB().Delete(session, "key"))
		time.Sleep(sim.TwoRounds)
		require.Zero(t, sim.CompactAndCountTombstones(c))
		require.NoError(t, c.Node(0).DB().Counter("key").Add(ctx, 1))
		for i, n := range c.Nodes() {
			require.NoError(t, n.DB().Counter("key").Add(session, 1))
			for _, level := range []kvstore.Consistency{kvstore.One, kvstore.Quorum, kvstore.Strong} {
				count, err := n.DB().Counter("key").Value(session, level)
				require.NoError(t, err)
				require.EqualValues(t, i+2, count)
			}
		}
	})
}

// TestSimLateSibling: a causal write that was made of what its coordinator had read before a
// round, and comes after it, brings back no sibling that was deleted and forgotten.
func TestSimLateSibling(t *testing.T) {
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.DisableRule(t, defences.HorizonRounds) // the test drives them
	var stall [3]atomic.Bool                   // the next read of a table
	slowFrom, slowTo := -1, -1                 // a link on which messages take 8 s
	o := &kvtest.Options{
		Configure: func(i int, o *kvstore.Options) {
			o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
				if op.Kind == vfs.OpRead && strings.Contains(op.Name, "data/") && stall[i].CompareAndSwap(true, false) {
					time.Sleep(4 * time.Second)
				}
				return nil
			})
		},
		Distance: func(from, to int) time.Duration {
			if from == slowFrom && to == slowTo {
				return 8 * time.Second
			}
			return 0
		},
	}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		order := []int{0, 1, 2} // late drives the rounds, so it is the last to record
		slices.SortFunc(order, func(x, y int) int {
			return cmp.Compare(probe.UID(c.Node(x).DB()), probe.UID(c.Node(y).DB()))
		})
		late, first, second := order[0], order[1], order[2]
		key := ""
		for i := 0; key == ""; i++ { // the others ask each other before late
			if k := fmt.Sprint("key", i); sim.OwnersOf(c, k)[2] == late {
				key = k
			}
		}
		_, err := c.Node(late).DB().Put(ctx, key, []byte("old"), kvstore.All)
		require.NoError(c.T, err)
		require.NoError(c.T, probe.Flush(c.Node(late).DB()))
		c.Partition([]int{late}, []int{first, second})
		time.Sleep(20 * time.Second)
		require.NoError(c.T, c.Node(second).DB().Delete(ctx, key))
		c.Heal()
		time.Sleep(30 * time.Second)

		stall[late].Store(true)
		wrote, drove := make(chan error, 1), make(chan []error, 1)
		go func() {
			_, err := c.Node(late).DB().Put(ctx, key, []byte("new"), kvstore.Replaces(kvstore.Version{}))
			wrote <- err
		}()
		time.Sleep(time.Millisecond)
		require.False(c.T, stall[late].Load(), "the write reads a table")
		go func() { drove <- probe.RunTombstoneGCRounds(c.Node(late).DB()) }()
		for probe.HorizonOf(c.Node(first).DB(), key).Recorded == 0 {
			time.Sleep(20 * time.Microsecond)
		}
		slowFrom, slowTo = late, second
		time.Sleep(100 * time.Millisecond)
		purge := func(i int) {
			require.NoError(c.T, probe.Flush(c.Node(i).DB()))
			require.NoError(c.T, probe.Compact(c.Node(i).DB()))
		}
		purge(first)
		require.Zero(c.T, probe.HorizonOf(c.Node(late).DB(), key).Recorded, "it has recorded already")
		require.NoError(c.T, <-wrote)
		<-drove
		purge(second)
		time.Sleep(10 * time.Second) // the write comes to second
		it, err := c.Node(first).DB().Get(ctx, key, kvstore.One)
		require.NoError(c.T, err)
		require.Equal(c.T, []string{"new"}, sim.SiblingValues(it))
		c.Crash(late)
		time.Sleep(20 * time.Second)
		it, err = c.Node(first).DB().Get(ctx, key, kvstore.Quorum)
		require.NoError(c.T, err)
		require.Equal(c.T, []string{"new"}, sim.SiblingValues(it))
	})
}

// TestSimEpochWaits: a node that enters a new epoch takes nothing more that was admitted in
// the one before, whichever way it comes. Such a write is done when that is over.
func TestSimEpochWaits(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		writes := map[string]func(db *kvstore.DB, key string) error{
			"put": func(db *kvstore.DB, key string) error {
				_, err := db.Put(ctx, key, []byte("v"), kvstore.All)
				return err
			},
			"causal": func(db *kvstore.DB, key string) error {
				_, err := db.Put(ctx, key, []byte("v"), kvstore.All, kvstore.Replaces(kvstore.Version{}))
				return err
			},
			"batch": func(db *kvstore.DB, key string) error {
				var b kvstore.Batch
				b.Put(key, []byte("v"))
				b.Put(key+" too", []byte("v"))
				return db.Apply(ctx, &b, kvstore.All)
			},
		}
		db := c.Node(1).DB()
		for _, name := range slices.Sorted(maps.Keys(writes)) {
			for from := range 2 {
				key := fmt.Sprint(name, " from ", from)
				end := probe.StallEpochInstall(db)
				done := make(chan error, 1)
				go func() { done <- writes[name](c.Node(from).DB(), key) }()
				time.Sleep(100 * time.Millisecond)
				require.Empty(c.T, done, key)
				value, err := probe.RawStoredValue(db, key)
				require.NoError(c.T, err)
				require.Empty(c.T, value, key)
				end()
				require.NoError(c.T, <-done, key)
				value, err = probe.RawStoredValue(db, key)
				require.NoError(c.T, err)
				require.NotEmpty(c.T, value, key)
			}
		}
	})
}

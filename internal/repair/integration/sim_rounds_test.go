//go:build system || invariants

package integration_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/vclock"
)

// TestSimExchangePieces: what takes longer to read than a request may is compared piece
// by piece, also within one partition, and so are the reads of what differs.
func TestSimExchangePieces(t *testing.T) {
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.DisableRule(t, defences.HorizonRounds)
	var delay atomic.Int64
	o := &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) {
		o.MaxRequest, o.Partitions, o.MemoryBytes = time.Second, 1, 4<<20
		sim.DelayTableReads(o, &delay)
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		const keys, missing = 30_000, 1000
		now := time.Now()
		for i := range 2 {
			require.NoError(c.T, probe.FillEngine(c.Node(i).DB(), now, keys, 500, func(k int, stamp uint64) uint64 {
				if i == 1 && k%(keys/missing) == 0 {
					return 0
				}
				return stamp
			}))
			require.NoError(c.T, probe.Compact(c.Node(i).DB()))
		}
		delay.Store(int64(5 * time.Millisecond))
		steps, differed := 0, 0
		for p, err := range c.Node(1).DB().Repair(ctx) {
			require.NoError(c.T, err)
			steps++
			differed += p.Differed
		}
		c.T.Logf("%d steps", steps)
		require.Equal(c.T, missing, differed)
		require.Greater(c.T, steps, 2)
		delay.Store(0)
		sim.RequireSameRecords(c, 0, 1)
	})
}

// TestSimLaggingRound: a replica that lacks more than one comparison holds, and merges
// before the other one does, gets it in rounds, and they finish.
func TestSimLaggingRound(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.DisableRule(t, defences.ExchangeAtACut)
	keys := 150_000 // in two pieces
	if effort.IsTortureRun() {
		keys = 600_000
	}
	o := &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 64 << 20 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		full := 0
		if probe.UID(c.Node(0).DB()) < probe.UID(c.Node(1).DB()) {
			full = 1
		}
		require.NoError(c.T, probe.FillEngine(c.Node(full).DB(), time.Now(), keys, 10, func(_ int, stamp uint64) uint64 { return stamp }))
		start := c.Now()
		for c.Node(0).DB().Metrics().Rounds == 0 || c.Node(1).DB().Metrics().Rounds == 0 {
			require.Less(c.T, c.Now()-start, 10*time.Minute)
			time.Sleep(time.Second)
		}
		c.T.Logf("after %v: %+v", c.Now()-start, exchanged(c))
		sim.RequireSameRecords(c, 0, 1)
	})
}

// TestSimManyRounds: with more owners than one node serves at a time every pair has
// its turn: no round and no exchange is refused.
func TestSimManyRounds(t *testing.T) {
	effort.SkipInQuickRun(t)
	o := &kvtest.Options{Nodes: 7, MinDelay: 20 * time.Millisecond, MaxDelay: 60 * time.Millisecond}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		deleteAll(c, 200, -1)
		time.Sleep(sim.TwoRounds)
		require.Zero(c.T, sim.CompactAndCountTombstones(c))
		for _, n := range c.Nodes() {
			m := n.DB().Metrics()
			require.NotZero(c.T, m.Rounds)
			require.Zero(c.T, m.FailedRounds)
			require.Zero(c.T, m.FailedExchanges)
		}
	})
}

// TestSimRoundsDespiteNews: members that own nothing come and go all the time, and the
// rounds of the others, on slow disks, finish.
func TestSimRoundsDespiteNews(t *testing.T) {
	o := &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) {
		o.Proxy = i == 3
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		deleteAll(c, 50, -1)
		for i := range 3 {
			c.SlowDisk(i, 4*time.Second)
		}
		for start := c.Now(); c.Now()-start < 2*sim.TwoRounds; time.Sleep(time.Second) {
			c.Crash(3)
			time.Sleep(time.Second)
			c.Restart(3)
		}
		for i := range 3 {
			require.NotZero(c.T, c.Node(i).DB().Metrics().Rounds, fmt.Sprint("node ", i))
			c.SlowDisk(i, 0)
		}
	})
}

// nextRound waits until a node has recorded a new horizon for a key. The owners are kept from being
// idle, or there would be none.
func nextRound(c *kvtest.Cluster, node int, key string) {
	for _, i := range sim.OwnersOf(c, key) {
		probe.IssueTimestamp(c.Node(i).DB())
	}
	recorded := func() uint64 { return probe.HorizonOf(c.Node(node).DB(), key).Recorded }
	for before := recorded(); recorded() == before; time.Sleep(10 * time.Millisecond) {
	}
}

// TestSimRoundNewer: one owner alone has a delete. A read finds it and takes it back to the
// others, but while that is under way a put takes its place at the first one, and a round
// passes. What was deleted stays so.
func TestSimRoundNewer(t *testing.T) {
	// The read must find the delete in its first round trip, but checksums that differ cost a second one.
	sim.DisableRule(t, defences.EqualReads)

	sim.DisableRule(t, defences.ExchangeAtACut) // it would bring the delete to the others at once
	var far atomic.Int64                        // how long a message from node 3 takes
	o := &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) { o.Proxy = i == 3 }, Distance: func(from, _ int) time.Duration {
		if from == 3 {
			return time.Duration(far.Load())
		}
		return 0
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 4)
		c.Settle()
		key := "key"
		for i := 0; sim.OwnersOf(c, key)[0] != 2; i++ { // reads ask the first two
			key = fmt.Sprint("key", i)
		}
		sim.PutTestValue(c, 3, key, 0)
		nextRound(c, 0, key)
		nextRound(c, 0, key) // which has the put behind it
		time.Sleep(time.Second)
		alone(c, 2, func(ctx context.Context) error { return c.Node(2).Delete(ctx, key) })
		time.Sleep(28500 * time.Millisecond) // half a second before the next round
		var read error
		done := make(chan struct{})
		go func() {
			defer close(done)
			_, read = c.Node(3).Get(ctx, key)
		}()
		time.Sleep(300 * time.Microsecond) // it has asked, and nobody has answered
		far.Store(int64(900 * time.Millisecond))
		time.Sleep(5 * time.Millisecond)
		putAlone(c, 2, key, 1)
		nextRound(c, 0, key)
		select {
		case <-done:
			c.T.Error("the read was over before the round")
		default:
		}
		<-done
		require.ErrorIs(c.T, read, kvstore.ErrNotFound)
		c.Partition([]int{2, 3})
		sim.RequireTestValue(c, 0, key, 1)
		c.Heal()
		c.Check()
	})
}

// TestSimRoundCrashes: who drives a round, or who has missed the deletes that it is about,
// loses its power in the place of the i-th message that it sends or change or sync of its
// disk, for every i. No owner has a horizon above another one's closed timestamp, no deleted
// value comes back, and the deletes are forgotten by a later round.
func TestSimRoundCrashes(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.DisableRule(t, defences.ExchangeAtACut)
	for place, name := range []string{"the driver", "who missed the deletes"} {
		t.Run(name, func(t *testing.T) {
			steps := 0
			for over := false; !over; steps++ {
				o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.MaxRequest = time.Second }}
				sim.Run(t, 1, o, func(c *kvtest.Cluster) { over = crashInRound(c, place, steps+1) })
			}
			t.Logf("%d steps", steps-1)
			require.Greater(t, steps, 10)
		})
	}
}

// crashInRound cuts the power of a node in the place of its i-th step in the first round:
// of the driver, or of the next one by UID, which has missed deletes. It reports whether the
// round was over before.
func crashInRound(c *kvtest.Cluster, place, i int) (over bool) {
	sim.AwaitMembers(c, 3)
	c.Settle()
	nodes := []int{0, 1, 2}
	slices.SortFunc(nodes, func(a, b int) int {
		return cmp.Compare(probe.UID(c.Node(a).DB()), probe.UID(c.Node(b).DB()))
	})
	var deleted []string
	for id := range 5 {
		deleted = append(deleted, fmt.Sprint("key", id))
		_, err := c.Node(0).Put(ctx, deleted[id], check.NewTestValue(deleted[id], id, 80), kvstore.All)
		require.NoError(c.T, err)
	}
	c.Partition([]int{nodes[1]})
	for _, key := range deleted {
		require.NoError(c.T, c.Node(nodes[0]).Delete(ctx, key))
	}
	c.Heal()
	time.Sleep(17*time.Second - c.Now()) // the round begins within the next 40 ms
	crashes := nodes[place]
	off := c.CrashAt(crashes, i)
	for !over && !sim.IsClosed(off) {
		time.Sleep(100 * time.Microsecond)
		over = !slices.ContainsFunc(c.Nodes(), func(n *kvtest.Node) bool { return n.DB().Metrics().Rounds == 0 })
	}
	c.Crash(crashes)
	sim.CompactAndCountTombstones(c) // the others forget what they may
	c.Restart(crashes)
	c.Settle()
	for start := c.Now(); ; time.Sleep(time.Second) {
		for _, key := range deleted {
			closed, recorded := uint64(math.MaxUint64), uint64(0)
			for _, n := range c.Nodes() {
				h := probe.HorizonOf(n.DB(), key)
				closed, recorded = min(closed, h.Closed), max(recorded, h.Recorded)
			}
			require.LessOrEqual(c.T, recorded, closed)
		}
		if sim.CompactAndCountTombstones(c) == 0 {
			break
		}
		require.Less(c.T, c.Now()-start, sim.TwoRounds)
	}
	require.Zero(c.T, zombies(c, deleted))
	return over
}

// largeStore runs two owners that take minutes to read their tables, none of which is behind a
// horizon. passed gives the number of partitions in which the horizon has passed them since.
func largeStore(t *testing.T, partitions int, scene func(c *kvtest.Cluster, passed func() int)) {
	largeStoreWithKeys(t, partitions, 2000, scene)
}

func largeStoreWithKeys(t *testing.T, partitions, keys int, scene func(c *kvtest.Cluster, passed func() int)) {
	var delay atomic.Int64
	o := &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) {
		o.Partitions = partitions
		sim.DelayTableReads(o, &delay)
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillEngineWithRandomValues(n.DB(), now, keys, 4000))
			require.NoError(c.T, probe.Compact(n.DB()))
		}
		delay.Store(int64(500 * time.Millisecond))
		defer delay.Store(0)
		scene(c, func() (n int) {
			for _, horizon := range probe.Store(c.Node(0).DB()).Horizons.AllHorizonsAsDots() {
				if horizon.Stamp >= vclock.NewStamp(now) {
					n++
				}
			}
			return n
		})
	})
}

// TestSimRoundsOfLargeStore: rounds end where a comparison of everything takes far longer than
// the nodes run between two restarts.
func TestSimRoundsOfLargeStore(t *testing.T) {
	effort.SkipInQuickRun(t)
	const partitions = 16
	restarting := func(want int) func(c *kvtest.Cluster, passed func() int) {
		return func(c *kvtest.Cluster, passed func() int) {
			for i := 0; i < 12 && passed() < partitions; i++ {
				time.Sleep(2 * time.Minute)
				c.T.Logf("%d partitions after %v", passed(), c.Now())
				c.Stop(i % 2)
				c.Restart(i % 2)
			}
			require.Equal(c.T, want, passed())
		}
	}
	largeStore(t, partitions, restarting(partitions))
	t.Run("the rule is needed", func(t *testing.T) {
		effort.SkipInQuickRun(t)
		sim.DisableRule(t, defences.ShortRounds)
		largeStore(t, partitions, restarting(0))
	})
}

// TestSimRepairAcrossRound: a Repair of a large store goes on although a round ends during one of its steps.
func TestSimRepairAcrossRound(t *testing.T) {
	const keys, missing = 3000, 10
	var delay atomic.Int64
	o := &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) { sim.DelayTableReads(o, &delay) }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		sim.PutTestValue(c, 0, "key", 1)
		time.Sleep(sim.TwoRounds)
		old := time.Now().Add(-time.Minute)
		for i, n := range c.Nodes() {
			require.NoError(c.T, probe.FillEngine(n.DB(), old, keys, 500, func(k int, stamp uint64) uint64 {
				if i == 1 && k%(keys/missing) == 0 {
					return 0
				}
				return stamp
			}))
			require.NoError(c.T, probe.Compact(n.DB()))
		}
		delay.Store(int64(50 * time.Millisecond))
		defer delay.Store(0)
		driven := make(chan error, 1)
		time.AfterFunc(100*time.Millisecond, func() {
			driven <- errors.Join(append(probe.RunTombstoneGCRounds(c.Node(0).DB()), probe.RunTombstoneGCRounds(c.Node(1).DB())...)...)
		})
		for _, err := range c.Node(1).DB().Repair(ctx) {
			require.NoError(c.T, err)
		}
		require.NoError(c.T, <-driven)
		sim.RequireSameRecords(c, 0, 1)
	})
}

// TestSimRoundOfLargePartition: the merge of one partition takes as long as it needs, and goes on
// where it was when the network has been down.
func TestSimRoundOfLargePartition(t *testing.T) {
	effort.SkipInQuickRun(t)
	largeStoreWithKeys(t, 1, 12_000, func(c *kvtest.Cluster, passed func() int) {
		// The outages begin at different points of a request, so that some end it with a lost connection.
		for i := range time.Duration(6) {
			time.Sleep((100 + i) * time.Second)
			c.Partition([]int{0})
			time.Sleep(15 * time.Second)
			c.Heal()
		}
		require.Zero(c.T, passed(), "the round has ended before the last outage")
		for start := c.Now(); passed() == 0; time.Sleep(time.Second) {
			require.Less(c.T, c.Now()-start, 30*time.Minute)
		}
		c.T.Logf("after %v", c.Now())
		require.Greater(c.T, c.Now(), 11*time.Minute, "the partition is not large")
		for _, n := range c.Nodes() {
			require.Zero(c.T, n.DB().Metrics().FailedRounds)
		}
	})
}

// TestSimMergeEndsWithItsEpoch: no work goes into a round that cannot be recorded any more.
func TestSimMergeEndsWithItsEpoch(t *testing.T) {
	sim.DisableRule(t, defences.ExchangeAtACut) // so that all exchanges are of merges
	largeStore(t, 1, func(c *kvtest.Cluster, _ func() int) {
		exchangesIn := func(d time.Duration) uint64 {
			count := func() uint64 { return c.Node(0).DB().Metrics().Exchanges + c.Node(1).DB().Metrics().Exchanges }
			before := count()
			time.Sleep(d)
			return count() - before
		}
		time.Sleep(100 * time.Second)
		require.Positive(c.T, exchangesIn(15*time.Second))
		for _, err := range c.Node(0).DB().Change(ctx, kvstore.Change{Weights: map[string]float64{"n0": 2}}) {
			require.NoError(c.T, err)
		}
		time.Sleep(10 * time.Second)
		require.Zero(c.T, exchangesIn(15*time.Second))
	})
}

// TestSimRoundsWaitForHints: beside clients a round lets hints go first, but not for ever.
func TestSimRoundsWaitForHints(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.Run(t, 1, &kvtest.Options{Nodes: 3}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		driver := slices.MinFunc(c.Nodes(), func(a, b *kvtest.Node) int {
			return cmp.Compare(probe.Store(a.DB()).Self.UID, probe.Store(b.DB()).Self.UID)
		})
		db, away, n := driver.DB(), (driver.Index+1)%3, 0
		write := func(bytes int) {
			n++
			_, err := db.Put(ctx, fmt.Sprint("key", n), make([]byte, bytes))
			require.NoError(c.T, err)
		}
		closedAfter := func(d time.Duration) uint64 {
			for until := c.Now() + d; c.Now() < until; time.Sleep(200 * time.Millisecond) {
				write(1)
			}
			require.Positive(c.T, db.Metrics().PendingHints)
			return probe.Store(db).Horizons.ForPartition(0).Closed
		}
		c.Crash(away)
		for range 300 {
			write(32 << 10)
		}
		before := closedAfter(40 * time.Second)
		c.Restart(away)
		c.SlowDisk(away, 100*time.Millisecond)
		defer c.SlowDisk(away, 0)
		require.Equal(c.T, before, closedAfter(29*time.Second))
		require.Greater(c.T, closedAfter(40*time.Second), before)
	})
}

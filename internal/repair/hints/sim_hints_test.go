package hints_test

import (
	"fmt"
	"maps"
	"slices"
	"sync"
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
	"example.com/kvstore/ring"
)

// TestSimHints: a node is away for ten minutes while 50 writes a second are
// acknowledged. When it is back it catches up in less time than it was away, though
// no client asks for anything.
func TestSimHints(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Crash(2)
		left := c.Now()
		ids := map[string]int{}
		for i := 0; c.Now()-left < 10*time.Minute; i++ {
			key := fmt.Sprint("key", i%20000)
			ids[key] = i
			_, err := c.Node(i%2).DB().Put(ctx, key, check.NewTestValue(key, i, 80))
			require.NoError(c.T, err)
			time.Sleep(20 * time.Millisecond)
		}
		away := c.Now() - left
		hints, partitions := sim.PendingHints(c)
		require.Zero(c.T, partitions)
		// Each coordinator keeps its own; writes of one key are one hint.
		require.Equal(c.T, 20000, hints)
		c.Restart(2)
		back := c.Now()
		c.Settle()
		sim.AwaitHintsDelivered(c, away)
		took := c.Now() - back
		c.T.Logf("away %v, %d hints, caught up %v after its start", away, hints, took)
		require.Less(c.T, took, away)
		require.Zero(c.T, sim.CountStaleKeys(c, 2, ids))
	})
}

// TestSimHintsSurvive: hints survive that those who keep them lose power, again
// and again, and that the node they are for does, in the middle of the replay. What
// a fallback was asked to keep is there too.
func TestSimHintsSurvive(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for _, nodes := range []int{3, 5} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
				sim.Run(t, seed, &kvtest.Options{Nodes: nodes}, func(c *kvtest.Cluster) {
					sim.AwaitMembers(c, nodes)
					c.Settle()
					target := nodes - 1
					c.Crash(target)
					ids := map[string]int{}
					for i := range 300 {
						key := fmt.Sprint("key", i)
						ids[key] = i
						sim.PutTestValue(c, i%target, key, i)
					}
					time.Sleep(time.Minute) // all hints are stored
					before, _ := sim.PendingHints(c)
					require.NotZero(c.T, before)
					if nodes == 5 {
						require.Less(c.T, before, len(ids), "hints of keys that it does not own")
					}
					for i := range target {
						c.Crash(i)
						c.Restart(i)
					}
					c.Settle()
					after, _ := sim.PendingHints(c)
					require.Equal(c.T, before, after)
					c.Restart(target)
					time.Sleep(time.Duration(200+seed*100) * time.Millisecond)
					c.Crash(target)
					time.Sleep(10 * time.Second)
					c.Restart(target)
					c.Settle()
					sim.AwaitHintsDelivered(c, time.Minute)
					if nodes == 3 {
						require.Zero(c.T, sim.CountStaleKeys(c, target, ids))
					}
					c.Check()
				})
			})
		})
	}
}

// TestSimHintsAtFallback: the first live node of the preference list that is no
// owner keeps the hint, not the coordinator.
func TestSimHintsAtFallback(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 4)
		c.Settle()
		r := c.Node(0).DB().Ring()
		c.Crash(3)
		time.Sleep(20 * time.Second)
		kept := map[string]int{}
		for i := range 100 {
			key := fmt.Sprint("key", i)
			p := r.Partition(ring.Token(key))
			list := r.AppendPreference(nil, p)
			owns := false
			for _, x := range list[:3] {
				owns = owns || r.Nodes()[x].ID == c.Node(3).ID()
			}
			if owns {
				kept[r.Nodes()[list[3]].ID]++
			}
			sim.PutTestValue(c, i%3, key, i)
		}
		require.NotEmpty(c.T, kept)
		time.Sleep(30 * time.Second)
		for i := range 3 {
			require.Equal(c.T, kept[c.Node(i).ID()], c.Node(i).DB().Metrics().PendingHints, c.Node(i).ID())
		}
		c.Restart(3)
		c.Settle()
		sim.AwaitHintsDelivered(c, time.Minute)
	})
}

// TestSimHintsBounded: above HintBytes hints are not kept; the partition is marked
// instead, writes go on, and the mark reaches the node when it is back.
func TestSimHintsBounded(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.HintBytes = 10 << 10 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Crash(2)
		for i := range 500 {
			sim.PutTestValue(c, i%2, fmt.Sprint("key", i), i)
		}
		time.Sleep(time.Minute)
		_, partitions := sim.PendingHints(c)
		require.NotZero(c.T, partitions)
		for i := range 2 {
			m := c.Node(i).DB().Metrics()
			require.LessOrEqual(c.T, m.PendingHintBytes, int64(10<<10))
			require.Greater(c.T, m.PendingHintBytes, int64(9<<10))
		}
		c.Restart(2)
		c.Settle()
		sim.AwaitHintsDelivered(c, time.Minute)
	})
}

// TestSimMarkHitAgain: a mark that is hit again while it is on its way is sent once more.
// The need that it was answered with may be older than the second write.
func TestSimMarkHitAgain(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.HintBytes = 1 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		miss := func() { probe.SimulateMissedWrite(c.Node(0).DB(), "key", probe.UID(c.Node(2).DB())) }
		marked := func() int { _, marks := sim.PendingHints(c); return marks }
		c.SlowDisk(2, 500*time.Millisecond) // it answers after so long
		miss()
		time.Sleep(200 * time.Millisecond)
		require.Equal(c.T, 1, marked())
		require.Zero(c.T, c.Node(2).DB().Metrics().NeedExchange)
		miss()
		for c.Node(2).DB().Metrics().NeedExchange == 0 {
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(100 * time.Millisecond)
		require.Equal(c.T, 1, marked())
		sim.AwaitHintsDelivered(c, 5*time.Second)
	})
}

// TestSimHintsYield: a node whose log is behind with clients' writes stores no more hints,
// but marks, and exchanges bring what these were for. A hint that counts it stores: its
// write is acknowledged, and survives all others.
func TestSimHintsYield(t *testing.T) {
	configure := func(_ int, o *kvstore.Options) { o.SloppyQuorum, o.MaxRequest = true, time.Second }
	sim.Run(t, 1, &kvtest.Options{Nodes: 4, Configure: configure}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 4)
		c.Settle()
		key := sim.KeyOwnedBy(c.Node(0).DB(), "n0", "n1", "n2")
		hinted, counted := map[string]int{}, map[string]int{} // n3 keeps hints of these
		for i := 0; len(counted) < 20; i++ {
			key := fmt.Sprint(key, "-", i)
			switch owners := sim.OwnersOf(c, key); {
			case slices.Contains(owners, 3) || !slices.Contains(owners, 1):
			case len(hinted) < 20:
				hinted[key] = i
			default:
				counted[key] = i
			}
		}
		c.Crash(1)
		time.Sleep(20 * time.Second)
		c.SlowDisk(3, 100*time.Millisecond)
		var writers sync.WaitGroup
		var gone atomic.Bool
		leave := func() { gone.Store(true); writers.Wait() }
		defer leave()
		writers.Go(func() { // what n3 is behind with
			for i := 0; !gone.Load(); i++ {
				if key := fmt.Sprint("own", i); slices.Contains(sim.OwnersOf(c, key), 3) {
					_, _ = c.Node(3).Put(ctx, key, check.NewTestValue(key, i, 80))
				}
				time.Sleep(time.Millisecond)
			}
		})
		time.Sleep(2 * time.Second)
		for _, key := range slices.Sorted(maps.Keys(hinted)) {
			sim.PutTestValue(c, 0, key, hinted[key])
		}
		time.Sleep(time.Second)
		m := c.Node(3).DB().Metrics()
		require.GreaterOrEqual(c.T, m.HintsYielded, uint64(len(hinted)))
		require.Zero(c.T, m.HintsKept)
		for _, key := range slices.Sorted(maps.Keys(counted)) {
			_, err := c.Node(0).Put(ctx, key, check.NewTestValue(key, counted[key], 80), kvstore.All, kvstore.Sloppy)
			require.NoError(c.T, err)
		}
		m = c.Node(3).DB().Metrics()
		require.Equal(c.T, uint64(len(counted)), m.HintsCounted)
		require.Equal(c.T, len(counted), m.PendingHints)
		leave()
		for _, i := range []int{0, 2, 3} {
			c.Crash(i)
		}
		c.SlowDisk(3, 0)
		c.Restart(3)
		c.Restart(1)
		lacks := func() (n int) { // two of four nodes do not serve
			held := sim.LocalRecords(c, 1)
			for key := range counted {
				if _, ok := held[key]; !ok {
					n++
				}
			}
			return n
		}
		for start := c.Now(); lacks() > 0; time.Sleep(100 * time.Millisecond) {
			require.Less(c.T, c.Now()-start, time.Minute)
		}
		c.Restart(0)
		c.Restart(2)
		c.Settle()
		sim.AwaitHintsDelivered(c, time.Minute)
		for start := c.Now(); sim.CountStaleKeys(c, 1, hinted) > 0; time.Sleep(time.Second) {
			require.Less(c.T, c.Now()-start, 2*time.Minute)
		}
		c.Check()
	})
}

// TestSimHintsYieldStanding: a log that stands still, so that no write tells how long it
// takes, is behind too.
func TestSimHintsYieldStanding(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 4, Configure: func(_ int, o *kvstore.Options) { o.MaxRequest = time.Second }}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 4)
		c.Settle()
		c.Crash(1)
		time.Sleep(20 * time.Second)
		c.SlowDisk(3, 30*time.Second)
		_, err := c.Node(0).Put(ctx, sim.KeyOwnedBy(c.Node(0).DB(), "n0", "n2", "n3"), []byte("v"), kvstore.All)
		require.ErrorIs(c.T, err, kvstore.ErrPartial)
		time.Sleep(5 * time.Second)
		sim.PutTestValue(c, 0, sim.KeyOwnedBy(c.Node(0).DB(), "n0", "n1", "n2"), 1)
		time.Sleep(100 * time.Millisecond)
		require.EqualValues(c.T, 1, c.Node(3).DB().Metrics().HintsYielded)
		c.SlowDisk(3, 0)
	})
}

// TestSimHintsOff: without hints the node stays behind, so the tests above can fail.
func TestSimHintsOff(t *testing.T) {
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		c.Crash(2)
		ids := map[string]int{}
		for i := range 50 {
			ids[fmt.Sprint("key", i)] = i
			sim.PutTestValue(c, i%2, fmt.Sprint("key", i), i)
		}
		c.Restart(2)
		c.Settle()
		time.Sleep(time.Second)
		require.Equal(c.T, 50, sim.CountStaleKeys(c, 2, ids))
	})
}

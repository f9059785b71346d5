//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/clustercheck"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimOneOfThreeDown: reads and writes at Quorum go on without an error while
// one node of three crashes and comes back. Only calls that the crashed node was
// coordinating fail.
func TestSimOneOfThreeDown(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.RunSeedsOfSlowTest(t, 5, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			c.Ready()
			var calls, crashed atomic.Int64
			var over atomic.Bool
			var clients sync.WaitGroup
			defer func() { over.Store(true); clients.Wait() }()
			for client := range 6 {
				clients.Go(func() {
					draw := rand.New(rand.NewPCG(seed, uint64(client)))
					for i := 0; !over.Load(); i++ {
						time.Sleep(time.Duration(draw.ExpFloat64() * float64(5*time.Millisecond)))
						n, key := c.Node(draw.IntN(3)), fmt.Sprint("key", draw.IntN(20))
						if !serves(n) {
							continue
						}
						var err error
						if draw.IntN(2) == 0 {
							_, err = n.Put(ctx, key, check.NewTestValue(key, client<<20|i, 100))
						} else if _, err = n.Get(ctx, key); errors.Is(err, kvstore.ErrNotFound) {
							err = nil
						}
						calls.Add(1)
						switch {
						case errors.Is(err, kvtest.ErrCrashed), errors.Is(err, kvtest.ErrDown):
							crashed.Add(1)
						case err != nil:
							c.T.Errorf("at %v: %v", c.Now(), err)
						}
					}
				})
			}
			for node := range 3 {
				time.Sleep(2 * time.Second)
				c.Crash(node)
				time.Sleep(10 * time.Second)
				c.Restart(node)
				c.Settle()
			}
			over.Store(true)
			clients.Wait()
			require.Less(c.T, crashed.Load(), int64(30))
			require.Greater(c.T, calls.Load(), int64(10000))
			c.Check()
		})
	})
}

// serves reports whether a node runs and is ready.
func serves(n *kvtest.Node) bool {
	db := n.DB()
	if db == nil {
		return false
	}
	s, err := db.Status(ctx)
	return err == nil && s.Ready
}

// TestSimLossAndReordering: with 5 % loss, duplicates and messages that overtake
// each other, every call that succeeds keeps its promise, and most succeed.
func TestSimLossAndReordering(t *testing.T) {
	sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
		o := &kvtest.Options{Nodes: 5, Loss: 0.05, Duplicate: 0.05, MaxDelay: 20 * time.Millisecond}
		sim.Run(t, seed, o, func(c *kvtest.Cluster) {
			c.Ready()
			w := &sim.RandomClients{C: c, Keys: 10, Nodes: []int{0, 1, 2, 3, 4}, ThinkTime: 20 * time.Millisecond}
			w.Start(8)
			defer w.Stop()
			time.Sleep(20 * time.Second)
			w.Stop()
			c.Check()
			require.Greater(c.T, w.OK[check.Put].Load(), 4*w.Failed[check.Put].Load())
			require.Greater(c.T, w.OK[check.Get].Load(), 4*w.Failed[check.Get].Load())
		})
	})
}

// TestSimReadNeverGoesBack: a write that reached one owner only is seen by all
// later reads once one read has seen it, through whichever node.
func TestSimReadNeverGoesBack(t *testing.T) {
	effort.SkipInQuickRun(t)
	seen := 0
	for seed := range uint64(30) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			c.Ready()
			sim.PutTestValue(c, 1, "k", 1)
			// Node 0 writes where nobody hears it.
			c.Partition([]int{0})
			_, err := c.Node(0).Put(ctx, "k", check.NewTestValue("k", 2, 80))
			require.Equal(c.T, kvstore.Unknown, kvstore.OutcomeOf(err), "%v", err)
			c.Heal()
			c.Settle()
			c.Cut(0, int(1+seed%2))
			newer := false
			for i := range 10 {
				it, err := c.Node(i%3).Get(ctx, "k")
				if err != nil {
					require.True(c.T, kvstore.Retryable(err), "%v", err)
					continue
				}
				is2 := string(it.Value) == string(check.NewTestValue("k", 2, 80))
				require.True(c.T, is2 || !newer, "read %d went back", i)
				newer = is2
			}
			if newer {
				seen++
			}
			c.Heal()
			c.Check()
		})
	}
	require.NotZero(t, seen)
}

// TestSimCloseDuringTraffic: nodes are closed while clients call them. Calls end,
// and no goroutine is left: else the bubble would not end.
func TestSimCloseDuringTraffic(t *testing.T) {
	sim.RunFewSeeds(t, 10, func(t *testing.T, seed uint64) {
		sim.Run(t, seed, nil, func(c *kvtest.Cluster) {
			c.Ready()
			w := &sim.RandomClients{C: c, Keys: 5, Nodes: []int{0, 1, 2}, ThinkTime: time.Millisecond}
			w.Start(10)
			defer w.Stop()
			draw := rand.New(rand.NewPCG(seed, 99))
			for range 10 {
				time.Sleep(time.Duration(draw.Int64N(int64(200 * time.Millisecond))))
				i := draw.IntN(3)
				db := c.Node(i).DB()
				c.Stop(i)
				_, err := db.Get(ctx, "key0")
				require.ErrorIs(c.T, err, kvstore.ErrClosed)
				require.NoError(c.T, db.Close(), "Close may be called twice")
				c.Restart(i)
			}
			w.Stop()
			c.Check()
		})
	})
}

// TestSimPartition: the majority goes on; the minority refuses, and says whether
// something was left. After it has healed, reads at Quorum see everything through
// every node, and reads at All have repaired every owner.
func TestSimPartition(t *testing.T) {
	for _, o := range []kvtest.Options{{Nodes: 3}, {Nodes: 5, Configure: func(_ int, o *kvstore.Options) { o.N = 5 }}} {
		t.Run(fmt.Sprint(o.Nodes, " nodes"), func(t *testing.T) {
			sim.Run(t, 1, &o, func(c *kvtest.Cluster) {
				c.Ready()
				for k := range 20 {
					sim.PutTestValue(c, k%o.Nodes, fmt.Sprint("key", k), k)
				}
				minority := []int{0}
				if o.Nodes == 5 {
					minority = []int{0, 3}
				}
				c.Partition(minority)
				outcomes := map[kvstore.Outcome]int{}
				for k := range 20 {
					key := fmt.Sprint("key", k)
					_, err := c.Node(0).Put(ctx, key, check.NewTestValue(key, 1000+k, 80))
					require.Error(c.T, err)
					outcome := kvstore.OutcomeOf(err)
					switch {
					case errors.Is(err, kvstore.ErrUnavailable):
						require.Equal(c.T, kvstore.NotApplied, outcome, "%v", err)
					case errors.Is(err, kvstore.ErrTimeout), errors.Is(err, kvstore.ErrPartial):
						require.Equal(c.T, kvstore.Unknown, outcome, "%v", err)
					default:
						c.T.Errorf("an unexpected error: %v", err)
					}
					require.True(c.T, kvstore.Retryable(err))
					outcomes[outcome]++
					_, err = c.Node(0).Get(ctx, key)
					require.True(c.T, errors.Is(err, kvstore.ErrUnavailable) || errors.Is(err, kvstore.ErrPartial) || errors.Is(err, kvstore.ErrTimeout), "%v", err)
					sim.PutTestValue(c, 1, key, 100+k)
					sim.RequireTestValue(c, 2, key, 100+k)
				}
				require.NotZero(c.T, outcomes[kvstore.NotApplied])
				require.NotZero(c.T, outcomes[kvstore.Unknown])
				c.Heal()
				c.Settle()
				sim.AwaitConnections(c)
				for k := range 20 {
					key := fmt.Sprint("key", k)
					sim.PutTestValue(c, 2, key, 200+k) // above whatever the minority kept
					for i := range c.Nodes() {
						sim.RequireTestValue(c, i, key, 200+k)
					}
					sim.RequireTestValue(c, k%o.Nodes, key, 200+k, kvstore.All)
					time.Sleep(50 * time.Millisecond) // repair is not waited for beyond a quorum
					for i := range c.Nodes() {
						sim.RequireTestValue(c, i, key, 200+k, kvstore.One)
					}
				}
				c.Check()
			})
		})
	}
}

// TestSimOneWayCut: every link of a triangle is cut, one way and one at a time.
// Calls through each node succeed or fail in time, and what they say is true;
// the node that is not touched never fails.
func TestSimOneWayCut(t *testing.T) {
	for from := range 3 {
		for to := range 3 {
			if from == to {
				continue
			}
			t.Run(fmt.Sprintf("%d to %d", from, to), func(t *testing.T) {
				sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
					c.Ready()
					for k := range 10 {
						sim.PutTestValue(c, 0, fmt.Sprint("key", k), k)
					}
					c.Cut(from, to)
					for i := range 60 {
						node, key := i%3, fmt.Sprint("key", i%10)
						started := c.Now()
						_, err := c.Node(node).Put(ctx, key, check.NewTestValue(key, 100+i, 80))
						require.Less(c.T, c.Now()-started, 11*time.Second)
						if node != from && node != to {
							require.NoError(c.T, err)
							sim.RequireTestValue(c, node, key, 100+i)
						}
					}
					c.Heal()
					c.Check()
				})
			})
		}
	}
}

// staleOwner has an owner with a slow disk miss writes, small and large ones, and then
// reads at Quorum through it. They do not wait for that disk.
func staleOwner(t *testing.T, seed uint64, set func(*kvstore.Options)) []check.Violation {
	return sim.RunScenario(t, seed, kvtest.Options{}, set, func(c *kvtest.Cluster) []check.Violation {
		const keys = 20
		missKeys(c, keys, 2)
		c.SlowDisk(2, 300*time.Millisecond)
		start := c.Now()
		for i := range keys {
			it, err := c.Node(2).Get(ctx, fmt.Sprint("key", i))
			require.NoError(c.T, err)
			require.True(c.T, it.Found())
		}
		reads := clustercheck.LivenessRequirements{Phases: []clustercheck.LivenessPhase{{Name: "reads", From: start, To: c.Now(), MinCalls: keys, MinSuccessRate: 1, MaxLatency: 50 * time.Millisecond, Quantile: 1}}}
		c.SlowDisk(2, 0)
		time.Sleep(5 * time.Second)
		return append(clustercheck.LivenessViolations(c.History(), reads), sim.ConvergenceViolations(c, clustercheck.Exchanged)...)
	})
}

// missKeys has one node miss the writes of some keys.
func missKeys(c *kvtest.Cluster, keys, node int) {
	sim.AwaitMembers(c, len(c.Nodes()))
	c.Settle()
	c.Partition([]int{node})
	for i := range keys {
		key := fmt.Sprint("key", i)
		_, err := c.Node((node+1)%len(c.Nodes())).Put(ctx, key, check.NewTestValue(key, i, 80+i%2*2000))
		require.NoError(c.T, err)
	}
	c.Heal()
	time.Sleep(sim.MaxRedialTime)
	c.Settle()
}

// TestSimReadRepair: without hints, exchanges and rounds, one read of a key repairs the
// owners that it finds to be stale, whether or not it waits for them.
func TestSimReadRepair(t *testing.T) {
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.DisableRule(t, defences.HorizonRounds)
	for _, nodes := range []int{3, 5} {
		for _, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.All} {
			t.Run(fmt.Sprint(nodes, " owners, ", level), func(t *testing.T) {
				o := &kvtest.Options{Nodes: nodes, Configure: func(_ int, o *kvstore.Options) { o.N = nodes }}
				sim.Run(t, 1, o, func(c *kvtest.Cluster) {
					const keys, stale = 20, 2
					missKeys(c, keys, stale)
					require.Equal(c.T, keys, sim.CountDivergedKeys(c))
					reader := stale // at Quorum it asks itself
					if level == kvstore.All {
						reader = 0
					}
					before := c.Node(reader).DB().Metrics().WriteBacks
					for i := range keys {
						get := fmt.Sprint("key", i)
						it, err := c.Node(reader).Get(ctx, get, level)
						require.NoError(c.T, err)
						require.Equal(c.T, string(check.NewTestValue(get, i, 80+i%2*2000)), string(it.Value))
					}
					require.Equal(c.T, uint64(keys), c.Node(reader).DB().Metrics().WriteBacks-before)
					time.Sleep(time.Second)
					require.Empty(c.T, sim.ConvergenceViolations(c, clustercheck.Exchanged))
					for i := range keys { // there is nothing left to repair
						_, err := c.Node(reader).Get(ctx, fmt.Sprint("key", i), level)
						require.NoError(c.T, err)
					}
					require.Equal(c.T, uint64(keys), c.Node(reader).DB().Metrics().WriteBacks-before)
				})
			})
		}
	}
}

// TestSimReadRepairUnderWay: a read that finds an owner without a record which waits in its
// log has it written there no second time, whether that owner is asked or reads itself.
func TestSimReadRepairUnderWay(t *testing.T) {
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.DisableRule(t, defences.HorizonRounds)
	const keys, size, behind = 20, 2000, 2
	for reader, level := range map[int]kvstore.Consistency{0: kvstore.All, behind: kvstore.Quorum} {
		t.Run(fmt.Sprint("read by node ", reader), func(t *testing.T) {
			sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 3)
				c.Settle()
				c.SlowDisk(behind, 300*time.Millisecond)
				sim.PutTestValue(c, 0, "first", 1)
				time.Sleep(time.Second) // the node knows that its log is slow
				node := c.Node(reader).DB()
				repaired, logged := node.Metrics().WriteBacks, c.Node(behind).DB().Metrics().Engine.LogBytes
				for i := range keys {
					key := fmt.Sprint("key", i)
					_, err := c.Node(0).Put(ctx, key, check.NewTestValue(key, i, size))
					require.NoError(c.T, err)
					it, err := c.Node(reader).Get(ctx, key, level)
					require.NoError(c.T, err)
					require.Equal(c.T, string(check.NewTestValue(key, i, size)), string(it.Value))
				}
				time.Sleep(5 * time.Second)
				require.Greater(c.T, node.Metrics().WriteBacks-repaired, uint64(keys/2))
				require.Less(c.T, c.Node(behind).DB().Metrics().Engine.LogBytes-logged, uint64(keys*size*5/4))
				require.Empty(c.T, sim.ConvergenceViolations(c, clustercheck.Exchanged))
			})
		})
	}
}

//go:build system || invariants

package integration_test

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/vclock"
)

// TestSimExchange: what a node missed, without hints and without any client traffic,
// it gets from exchanges: values, deletes and expiring values.
func TestSimExchange(t *testing.T) {
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.DisableRule(t, defences.HorizonRounds) // which merge everything
	for _, nodes := range []int{3, 5} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			sim.RunFewSeeds(t, 3, func(t *testing.T, seed uint64) {
				sim.Run(t, seed, &kvtest.Options{Nodes: nodes, Duplicate: 0.05}, func(c *kvtest.Cluster) {
					missWrites(c, nodes, 500)
					took := sim.AwaitConvergence(c, 5*time.Minute)
					sum := exchanged(c)
					c.T.Logf("converged in %v: %+v", took, sum)
					require.NotZero(c.T, sum.Received+sum.Sent)
					c.Check()
				})
			})
		})
	}
}

// TestSimExchangeNotOwner: two nodes that do not both own a partition compare nothing of it,
// and say so, the one that asks as well as the one that is asked.
func TestSimExchangeNotOwner(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 4)
		c.Settle()
		owners := sim.OwnersOf(c, "k")
		other := 6 - owners[0] - owners[1] - owners[2]
		for _, pair := range [][2]int{{owners[0], owners[1]}, {owners[0], other}, {other, owners[0]}} {
			here, there := c.Node(pair[0]).DB(), c.Node(pair[1]).DB()
			err, answer := probe.RunAntiEntropyWith(here, probe.UID(there), "k")
			if pair[1] == owners[1] {
				require.NoError(c.T, errors.Join(err, answer))
				continue
			}
			require.ErrorIs(c.T, err, errs.NotOwner)
			require.ErrorIs(c.T, answer, errs.NotOwner)
		}
	})
}

// exchanged adds up what the nodes' exchanges did.
func exchanged(c *kvtest.Cluster) (sum struct{ Exchanges, Failed, Bytes, Tokens, Sent, Received uint64 }) {
	for _, n := range c.Nodes() {
		m := n.DB().Metrics()
		sum.Exchanges += m.Exchanges
		sum.Failed += m.FailedExchanges
		sum.Bytes += m.ExchangeBytes
		sum.Tokens += m.ExchangeTokens
		sum.Sent += m.ExchangedSent
		sum.Received += m.ExchangedReceived
	}
	return sum
}

// missWrites has the last node miss the second of two rounds of writes.
func missWrites(c *kvtest.Cluster, nodes, keys int) {
	sim.AwaitMembers(c, nodes)
	c.Settle()
	for i := range keys / 2 {
		sim.PutTestValue(c, i%nodes, fmt.Sprint("key", i), i)
	}
	c.Crash(nodes - 1)
	time.Sleep(20 * time.Second)
	for i := range keys {
		n, key := c.Node(i%(nodes-1)), fmt.Sprint("key", i)
		switch i % 5 {
		case 0:
			require.NoError(c.T, n.Delete(ctx, key))
		case 1:
			_, err := n.Put(ctx, key, check.NewTestValue(key, keys+i, 80), kvstore.TTL(time.Hour))
			require.NoError(c.T, err)
		default:
			sim.PutTestValue(c, i%(nodes-1), key, keys+i)
		}
	}
	c.Restart(nodes - 1)
	c.Settle()
}

// TestSimExchangeOff: without hints and exchanges owners stay apart, so the test above
// can fail.
func TestSimExchangeOff(t *testing.T) {
	sim.DisableRule(t, defences.HintUntilHeld)
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.DisableRule(t, defences.HorizonRounds)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		missWrites(c, 3, 100)
		time.Sleep(10 * time.Minute)
		require.NotZero(c.T, sim.CountDivergedKeys(c))
	})
}

// TestSimExchangeAfterMarks: hints above the bound leave marks, and the node in need
// compares those partitions whole when it is back, also when it loses power meanwhile.
func TestSimExchangeAfterMarks(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.HintBytes = 5 << 10 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		missWrites(c, 3, 500)
		time.Sleep(2 * time.Second)
		require.NotZero(c.T, c.Node(2).DB().Metrics().NeedExchange)
		c.Crash(2)
		c.Restart(2)
		c.Settle()
		require.NotZero(c.T, c.Node(2).DB().Metrics().NeedExchange, "needs are durable")
		sim.AwaitConvergence(c, 2*time.Minute)
		sim.AwaitHintsDelivered(c, time.Minute)
		for start := c.Now(); c.Node(2).DB().Metrics().NeedExchange > 0; time.Sleep(time.Second) {
			require.Less(c.T, c.Now()-start, 2*time.Minute)
		}
		c.Check()
	})
}

// TestSimExchangeIdle: while clients write, exchanges move next to nothing that was
// not missed; when all is quiet and equal they move nothing at all.
func TestSimExchangeIdle(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		const writes = 5_000
		for i := range writes {
			sim.PutTestValue(c, i%3, fmt.Sprint("key", i%500), i)
			time.Sleep(2 * time.Millisecond)
		}
		busy := exchanged(c)
		c.T.Logf("while busy: %+v", busy)
		require.NotZero(c.T, busy.Exchanges)
		require.Less(c.T, busy.Sent+busy.Received, uint64(writes/100))
		time.Sleep(time.Minute)
		before, held := exchanged(c), sim.LocalRecords(c, 0)
		time.Sleep(10 * time.Minute)
		after := exchanged(c)
		require.Greater(c.T, after.Exchanges, before.Exchanges+100)
		require.Equal(c.T, before.Sent+before.Received+before.Tokens, after.Sent+after.Received+after.Tokens)
		require.Zero(c.T, sim.CountDivergedKeys(c))
		require.True(c.T, maps.Equal(held, sim.LocalRecords(c, 1)))
	})
}

// TestSimStaleKey: clients write 1,000 times a second while exchanges and rounds go
// on. One stale key among many is found within two rounds, and next to nothing is sent that
// was not missed. KVTEST_SIZE=torture does it with a million keys.
func TestSimStaleKey(t *testing.T) {
	effort.SkipInQuickRun(t)
	keys := 50_000
	if effort.IsTortureRun() {
		keys = 1_000_000
	}
	const twoPeriods = time.Minute // of rounds
	o := &kvtest.Options{Stall: 2 * time.Minute, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 64 << 20 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		as := func(_ int, stamp uint64) uint64 { return stamp }
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillEngine(n.DB(), now, keys, 100, as))
		}
		const clients = 10
		var writers sync.WaitGroup
		var written atomic.Int64
		var over atomic.Bool
		defer writers.Wait()
		defer over.Store(true)
		for id := range clients {
			writers.Go(func() {
				for i := id; !over.Load(); i += clients {
					key := fmt.Sprint("key", i%20_000)
					_, err := c.Node(i%3).DB().Put(ctx, key, check.NewTestValue(key, i, 80))
					require.NoError(c.T, err)
					written.Add(1)
					time.Sleep(clients*time.Millisecond - 3*time.Millisecond)
				}
			})
		}
		start := c.Now()
		for size := 101; c.Now()-start < twoPeriods; size++ {
			time.Sleep(7 * time.Second)
			stamp, planted := vclock.NewStamp(time.Now()), c.Now()
			for _, n := range c.Nodes()[:2] {
				require.NoError(c.T, probe.StoreLocally(n.DB(), "key-000000000000", make([]byte, size), stamp))
			}
			for stale := true; stale; time.Sleep(100 * time.Millisecond) {
				value, err := probe.RawStoredValue(c.Node(2).DB(), "key-000000000000")
				require.NoError(c.T, err)
				stale = len(value) < size
				require.Less(c.T, c.Now()-planted, twoPeriods)
			}
			c.T.Logf("repaired after %v", c.Now()-planted)
		}
		over.Store(true)
		writers.Wait()
		sum, n := exchanged(c), written.Load()
		c.T.Logf("%d writes in %v: %+v", n, c.Now()-start, sum)
		require.Greater(c.T, n, int64((c.Now()-start)/time.Millisecond)*9/10)
		require.NotZero(c.T, c.Node(0).DB().Metrics().Rounds)
		require.Less(c.T, sum.Sent, uint64(n)/100)
	})
}

// TestSimNeedsCover: a need is settled by comparisons that cover the write that was missed,
// however short ago that was.
func TestSimNeedsCover(t *testing.T) {
	require.Empty(t, missedLately(t, 1, nil))
}

// missedLately has the second of two owners miss one write after the other, for which
// there is no room for hints, and looks whether it has each when it needs no comparison any
// more.
func missedLately(t *testing.T, seed uint64, set func(*kvstore.Options)) (found []check.Violation) {
	set = sim.CombineOptions(set, func(o *kvstore.Options) { o.N, o.HintBytes, o.MaxRequest = 2, 1, 200*time.Millisecond })
	return sim.RunScenario(t, seed, kvtest.Options{Nodes: 2}, set, func(c *kvtest.Cluster) []check.Violation {
		sim.AwaitMembers(c, 2)
		c.Settle()
		until := func(need bool) {
			for start := c.Now(); c.Node(1).DB().Metrics().NeedExchange > 0 != need; time.Sleep(10 * time.Millisecond) {
				require.Less(c.T, c.Now()-start, time.Minute)
			}
		}
		for i := range 10 {
			key := fmt.Sprint("key", i)
			c.Cut(0, 1)
			_, err := c.Node(0).Put(ctx, key, check.NewTestValue(key, i, 80), kvstore.One)
			require.NoError(c.T, err)
			time.Sleep(100 * time.Millisecond)
			c.Heal()
			until(true)
			until(false)
			if sim.CountStaleKeys(c, 1, map[string]int{key: i}) > 0 {
				found = append(found, check.Violation{Rule: "K5", Op: check.Op{Key: key}, Why: "a need was settled without the write that was missed"})
			}
			time.Sleep(time.Duration(i) * 500 * time.Millisecond)
		}
		return found
	})
}

// TestSimRepairBytes: the cost of a comparison follows the difference: of many equal
// keys next to nothing; with ten planted differences, ten records and little else;
// with 1 % different, less than twice the bytes that differ. KVTEST_SIZE=torture does it
// with a million keys.
func TestSimRepairBytes(t *testing.T) {
	effort.SkipInQuickRun(t)
	keys, size := 100_000, 512
	if effort.IsTortureRun() {
		keys = 1_000_000
	}
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.DisableRule(t, defences.HorizonRounds)
	for _, tt := range []struct {
		name   string
		differ int
		bytes  int // at most
	}{
		{"equal", 0, 1 << 20},
		{"ten differ", 10, 256 << 10},
		{"1 % differ", keys / 100, 2 * keys / 100 * (size + 16)},
	} {
		t.Run(tt.name, func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: 2, Stall: 2 * time.Minute, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 64 << 20 }}, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, 2)
				c.Settle()
				every := 3 * keys
				if tt.differ > 0 {
					every = keys / tt.differ
				}
				kinds, now := [3]int{}, time.Now()
				for i := range 2 {
					require.NoError(c.T, probe.FillEngine(c.Node(i).DB(), now, keys, size, func(k int, stamp uint64) uint64 {
						if k%every != every/2 {
							return stamp
						}
						kind := k / every % 3 // missing here, missing there, older there
						if i == 0 {
							kinds[kind]++
						}
						switch {
						case kind == i:
							return 0
						case kind == 2 && i == 1:
							return stamp - 1
						}
						return stamp
					}))
				}
				p := sim.Repair(c, 0)
				c.T.Logf("%d keys: %v", keys, p)
				require.Equal(c.T, tt.differ, p.Differed)
				require.Equal(c.T, kinds[0], p.Received)
				require.Equal(c.T, kinds[1]+kinds[2], p.Sent)
				require.Less(c.T, p.Bytes, tt.bytes)
				sim.RequireSameRecords(c, 0, 1)
				again := sim.Repair(c, 1, kvstore.RepairWith(c.Node(0).ID()))
				require.Zero(c.T, again.Differed+again.Sent+again.Received)
			})
		})
	}
}

// TestSimRepairTells: a repair with a node that is down tells so and goes on, and one
// that is given up ends.
func TestSimRepairTells(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.PutTestValue(c, 0, "key", 1)
		c.Crash(1)
		var failed, done []string
		for p, err := range c.Node(0).DB().Repair(ctx) {
			if err != nil {
				failed = append(failed, p.Node)
			} else {
				done = append(done, p.Node)
			}
		}
		require.Equal(c.T, []string{"n1"}, failed)
		require.Equal(c.T, []string{"n2"}, done)
		for range c.Node(0).DB().Repair(ctx) {
			break
		}
		for range c.Node(0).DB().Repair(ctx, kvstore.RepairWith("nobody")) {
			c.T.Error("a step with nobody")
		}
	})
}

// TestSimRepairEndsWithClose: a node that is closed does not wait for the repair that
// it is busy with.
func TestSimRepairEndsWithClose(t *testing.T) {
	sim.DisableRule(t, defences.ExchangeAtACut)
	sim.DisableRule(t, defences.HorizonRounds)
	o := &kvtest.Options{Nodes: 2, Configure: func(_ int, o *kvstore.Options) { o.MemoryBytes = 64 << 20 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 2)
		c.Settle()
		db := c.Node(0).DB()
		require.NoError(c.T, probe.FillEngine(db, time.Now(), 30_000, 1000, func(k int, stamp uint64) uint64 { return stamp })) // some 2 s
		ended := make(chan error, 1)
		go func() {
			var last error
			for _, err := range db.Repair(ctx) {
				last = err
			}
			ended <- last
		}()
		time.Sleep(500 * time.Millisecond)
		start := c.Now()
		c.Stop(0)
		require.Less(c.T, c.Now()-start, 300*time.Millisecond)
		require.ErrorIs(c.T, <-ended, kvstore.ErrClosed)
	})
}

// TestSimReadyBesideVerification: a node that has missed a few writes is healthy as soon as it has them,
// although it is in the middle of its daily comparison of all data, which takes far longer.
func TestSimReadyBesideVerification(t *testing.T) {
	effort.SkipInQuickRun(t)
	var delay, verifier atomic.Int64
	o := &kvtest.Options{Stall: time.Minute, Configure: func(i int, o *kvstore.Options) {
		o.HintBytes = 1000
		o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && delay.Load() > 0 && calledBy("internal/repair.(*Repair).verifyLoop") {
				verifier.Store(int64(i + 1))
			}
			return nil
		})
		sim.DelayTableReads(o, &delay)
	}}
	sim.Run(t, 18, o, func(c *kvtest.Cluster) { // with this seed a comparison begins within the first hour
		c.Ready()
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillEngineWithRandomValues(n.DB(), now, 2000, 4000))
			require.NoError(c.T, probe.Compact(n.DB()))
		}
		time.Sleep(2 * sim.TwoRounds)
		delay.Store(int64(2 * time.Second))
		defer delay.Store(0)

		// In an idle cluster nothing else is read for an exchange.
		away := -1
		for away < 0 {
			require.Less(c.T, c.Now(), time.Hour, "no node has begun to verify")
			time.Sleep(10 * time.Second)
			away = int(verifier.Load()) - 1
		}
		c.Partition([]int{away})
		for i := range 20 {
			_, err := c.Node((away+1)%3).DB().Put(ctx, fmt.Sprint("missed", i), make([]byte, 100))
			require.NoError(c.T, err)
		}
		time.Sleep(20 * time.Second)
		c.Heal()
		db, back := c.Node(away).DB(), c.Now()
		await := func(needs bool) {
			for (db.Metrics().NeedExchange > 0) != needs {
				require.Less(c.T, c.Now()-back, 2*time.Minute)
				time.Sleep(time.Second)
			}
		}
		await(true)
		await(false)
		c.T.Logf("after %v", c.Now()-back)
		require.NoError(c.T, db.Health(ctx))
	})
}

// TestSimRepairOfSlowDisk: the rests that a busy owner takes after slow reads do not make its answers late.
func TestSimRepairOfSlowDisk(t *testing.T) {
	effort.SkipInQuickRun(t)
	var delay atomic.Int64
	sim.Run(t, 1, &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { sim.DelayTableReads(o, &delay) }}, func(c *kvtest.Cluster) {
		c.Ready()
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillEngineWithRandomValues(n.DB(), now, 1500, 4000))
			require.NoError(c.T, probe.Compact(n.DB()))
		}
		time.Sleep(sim.TwoRounds)
		delay.Store(int64(200 * time.Millisecond))
		defer delay.Store(0)
		done := make(chan error, 1)
		sim.PutTestValue(c, 0, "key", 0)
		go func() {
			var failed error
			for _, err := range c.Node(0).DB().Repair(ctx) {
				failed = cmp.Or(failed, err)
			}
			done <- failed
		}()
		for i := 1; len(done) == 0; i++ {
			sim.PutTestValue(c, 0, "key", i)
			time.Sleep(200 * time.Millisecond)
		}
		require.NoError(c.T, <-done)
	})
}

//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// TestSimHungDisk: a read of which the own copy is enough does not wait for a disk that
// does not answer: another owner is asked, or the call ends when it must.
func TestSimHungDisk(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			var delay atomic.Int64
			o := &kvtest.Options{Nodes: nodes, Configure: func(i int, o *kvstore.Options) {
				if i == 0 {
					sim.DelayTableReads(o, &delay)
				}
			}}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, nodes)
				c.Settle()
				sim.FillAllNodesWithSameKeys(c, 1000)
				delay.Store(int64(time.Minute))
				defer delay.Store(0)
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				start := c.Now()
				_, err := c.Node(0).Get(ctx, "key-000000000007", kvstore.One)
				if nodes == 1 {
					require.ErrorIs(c.T, err, kvstore.ErrTimeout)
					require.Less(c.T, c.Now()-start, 1100*time.Millisecond)
					return
				}
				require.NoError(c.T, err)
				require.Less(c.T, c.Now()-start, 200*time.Millisecond)
				_, err = c.Node(0).DB().GetMany(ctx, []string{"key-000000000007", "key-000000000008"}, kvstore.One)
				require.NoError(c.T, err)
				require.Less(c.T, c.Now()-start, 400*time.Millisecond)
			})
		})
	}
}

// TestSimGetManyHungOwner: an owner that hangs costs a GetMany one spare message to
// another owner, not the time of the call, and not a message for each key.
func TestSimGetManyHungOwner(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 5}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 5)
		c.Settle()
		var keys []string
		for i := range 300 {
			keys = append(keys, fmt.Sprint("key", i))
			sim.PutTestValue(c, i%5, keys[i], i)
		}
		time.Sleep(time.Second)
		c.Freeze(3, 3*time.Second)
		before, start := c.Node(0).DB().Metrics(), c.Now()
		items, err := c.Node(0).DB().GetMany(ctx, keys)
		require.NoError(c.T, err)
		for _, it := range items {
			require.True(c.T, it.Found())
		}
		require.Less(c.T, c.Now()-start, 200*time.Millisecond)
		spares := c.Node(0).DB().Metrics().SpareReads - before.SpareReads
		require.NotZero(c.T, spares)
		require.Less(c.T, spares, uint64(5))
	})
}

// TestSimSlowOwner (S10): one of three nodes takes 200 ms for each read of a table
// and each sync. Ten seconds later calls at Quorum, those made at that node too,
// take no more than twice as long as before, but for a hundredth of them; and when its disk
// is well again it is asked again.
func TestSimSlowOwner(t *testing.T) {
	effort.SkipInQuickRun(t)
	const keys = 20_000
	run := func(t *testing.T) (before, slow time.Duration) {
		var delay atomic.Int64
		o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
			o.MemoryBytes = 64 << 20
			if i == 2 {
				o.MemoryBytes = 8 << 20 // or its cache would soon hold all keys
				sim.DelayTableReads(o, &delay)
			}
		}}
		sim.Run(t, 1, o, func(c *kvtest.Cluster) {
			sim.AwaitMembers(c, 3)
			c.Settle()
			sim.FillAllNodesWithSameKeys(c, keys)
			draw := rand.New(rand.NewPCG(1, 1))
			// load makes calls for d and gives their quantile 0.99.
			load := func(d time.Duration) time.Duration {
				var mu sync.Mutex
				var took []time.Duration
				var clients sync.WaitGroup
				for end, client := c.Now()+d, 0; client < 6; client++ {
					db := c.Node(client % 3).DB()
					clients.Go(func() {
						for c.Now() < end {
							mu.Lock()
							key := fmt.Sprintf("key-%012d", draw.IntN(keys))
							mu.Unlock()
							for _, call := range []func() error{
								func() error { _, err := db.Get(ctx, key); return err },
								func() error { _, err := db.Put(ctx, "new"+key, []byte("v")); return err },
								func() error {
									_, err := db.Update(ctx, "changed"+key, func(kvstore.Item) ([]byte, error) { return []byte("v"), nil })
									return err
								},
							} {
								start := c.Now()
								err := call()
								mu.Lock()
								took = append(took, c.Now()-start)
								mu.Unlock()
								if err != nil {
									c.T.Error(err)
								}
							}
							time.Sleep(10 * time.Millisecond)
						}
					})
				}
				clients.Wait()
				slices.Sort(took)
				return took[len(took)*99/100]
			}
			before = load(5 * time.Second)
			delay.Store(int64(200 * time.Millisecond))
			c.SlowDisk(2, 200*time.Millisecond)
			load(10 * time.Second)
			slow = load(10 * time.Second)
			for _, n := range c.Nodes() {
				require.Equal(c.T, []string{"n2"}, degraded(c, n))
			}
			delay.Store(0)
			c.SlowDisk(2, 0)
			load(10 * time.Second)
			require.Empty(c.T, degraded(c, c.Node(0)))
			answers := func() uint64 {
				m := c.Node(2).DB().Metrics()
				return m.ServedReads + m.ServedChecksums
			}
			served := answers()
			load(5 * time.Second)
			require.Greater(c.T, answers()-served, uint64(250))
		})
		t.Logf("the quantile 0.99 was %v and is %v with a slow owner", before, slow)
		return before, slow
	}
	before, slow := run(t)
	require.LessOrEqual(t, slow, 2*before)
	t.Run("without the rule", func(t *testing.T) {
		sim.DisableRule(t, defences.HedgedReadSlowLast)
		before, slow := run(t)
		require.Greater(t, slow, 2*before)
	})
}

// degraded are the members whose logs are slow, as a node knows.
func degraded(c *kvtest.Cluster, n *kvtest.Node) (ids []string) {
	s, err := n.DB().Status(ctx)
	require.NoError(c.T, err)
	for _, m := range s.Members {
		if m.Degraded {
			ids = append(ids, m.ID)
		}
	}
	return ids
}

// TestSimScanHungOwner: an owner whose disk stands still costs a scan half a second, once,
// whether it is the node that scans or another one. Where all are well nobody is asked
// twice, and where all are slow that happens twice at most.
func TestSimScanHungOwner(t *testing.T) {
	// Owners with equal checksums would not read their disks.
	sim.DisableRule(t, defences.EqualReads)
	const keys = 5000 // several pages
	var delays [3]atomic.Int64
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) { sim.DelayTableReads(o, &delays[i]) }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		c.Settle()
		sim.FillAllNodesWithSameKeys(c, keys)
		scan := func() (spares uint64, took time.Duration) {
			before, start, n := c.Node(0).DB().Metrics(), c.Now(), 0
			for _, err := range c.Node(0).Scan(ctx) {
				require.NoError(c.T, err)
				n++
			}
			require.Equal(c.T, keys, n)
			return c.Node(0).DB().Metrics().SpareReads - before.SpareReads, c.Now() - start
		}
		spares, _ := scan()
		require.Zero(c.T, spares)
		for i := range 2 {
			delays[i].Store(int64(time.Minute))
			spares, took := scan()
			require.Equal(c.T, uint64(1), spares, "node %d", i)
			require.Less(c.T, took, 600*time.Millisecond, "node %d", i)
			delays[i].Store(0)
		}
		for i := range delays {
			delays[i].Store(int64(400 * time.Millisecond))
		}
		spares, _ = scan()
		require.LessOrEqual(c.T, spares, uint64(2))
	})
}

// putAtOne has node 0 make n puts that wait for no other node, and gives the time that they took.
func putAtOne(c *kvtest.Cluster, n int) time.Duration {
	began := c.Now()
	for i := range n {
		_, err := c.Node(0).DB().Put(ctx, fmt.Sprint("key", i), nil, kvstore.One)
		require.NoError(c.T, err)
	}
	return c.Now() - began
}

func asyncPolicy(_ int, o *kvstore.Options) { o.Sync = kvstore.SyncEvery(time.Second) }

// TestSimAhead: writes at One that outrun the other owners slow their caller, and leave no hints.
func TestSimAhead(t *testing.T) {
	effort.SkipInQuickRun(t)
	sim.Run(t, 1, &kvtest.Options{Configure: asyncPolicy}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		putAtOne(c, 1) // the first waits for the disk
		c.Settle()
		require.Zero(c.T, putAtOne(c, 400), "a burst")
		putAtOne(c, 5000)
		time.Sleep(time.Second)
		m := c.Node(0).DB().Metrics()
		require.Zero(c.T, m.HintsKept+m.HintsYielded)
	})
}

// TestSimAheadOfSilentOwners: they hold the caller up once, and briefly.
func TestSimAheadOfSilentOwners(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Configure: asyncPolicy}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		putAtOne(c, 1) // the first waits for the disk
		c.Settle()
		c.Freeze(1, time.Second)
		c.Freeze(2, time.Second)
		require.Less(c.T, putAtOne(c, 1500), 150*time.Millisecond)
		time.Sleep(2 * time.Second)
		require.NotZero(c.T, putAtOne(c, 1000), "once they are back, they set the pace again")
	})
}

// TestSimAheadOfFarOwners: other data centres hold nobody up.
func TestSimAheadOfFarOwners(t *testing.T) {
	apart := func(i int, o *kvstore.Options) {
		asyncPolicy(i, o)
		o.DataCenter = fmt.Sprint("centre", i)
	}
	sim.Run(t, 1, &kvtest.Options{Configure: apart}, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, 3)
		putAtOne(c, 1) // the first waits for the disk
		c.Settle()
		require.Zero(c.T, putAtOne(c, 1500))
	})
}

// TestSimAsyncOwnerHangs: an owner that confirms writes without waiting for its log stops that
// soon after its disk does.
func TestSimAsyncOwnerHangs(t *testing.T) {
	every := func(_ int, o *kvstore.Options) { o.Sync = kvstore.SyncEvery(50 * time.Millisecond) }
	kvtest.Run(t, 1, &kvtest.Options{Configure: every}, func(c *kvtest.Cluster) {
		c.Ready()
		c.Settle()
		putFor := func(d time.Duration) (err error) {
			for end := c.Now() + d; c.Now() < end && err == nil; {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				_, err = c.Node(0).Put(ctx, "key", fmt.Append(nil, c.Now()), kvstore.All)
				cancel()
			}
			return err
		}
		require.NoError(c.T, putFor(200*time.Millisecond))
		c.SlowDisk(1, 5*time.Second)
		require.ErrorIs(c.T, putFor(200*time.Millisecond), kvstore.ErrTimeout)
		c.SlowDisk(1, 0)
	})
}

// TestSimCrowdAwaitsEpoch: more writes than there are workers may wait for an epoch together.
func TestSimCrowdAwaitsEpoch(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Ready()
		c.Settle()
		fence := &probe.Store(c.Node(1).DB()).JoinFence
		require.False(c.T, fence.BlockRequestsIfEmpty())
		time.AfterFunc(200*time.Millisecond, fence.UnblockRequests)
		var wg sync.WaitGroup
		for i := range 4 * run.MaxWorkers {
			wg.Go(func() {
				_, err := c.Node(0).Put(ctx, fmt.Sprint("key", i), fmt.Append(nil, i), kvstore.All)
				assert.NoError(c.T, err)
			})
		}
		wg.Wait()
	})
}

// TestSimScanRepairsTogether: a scan that meets an owner without the keys does not wait for a
// sync for each of them.
func TestSimScanRepairsTogether(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		const keys, sync = 500, 10 * time.Millisecond
		c.Ready()
		c.Settle()
		c.Stop(2)
		c.SlowDisk(1, sync)
		require.NoError(c.T, probe.FillEngine(c.Node(0).DB(), time.Now(), keys, 100, func(_ int, stamp uint64) uint64 { return stamp }))
		start, n := c.Now(), 0
		for _, err := range c.Node(0).DB().Scan(ctx) {
			require.NoError(c.T, err)
			n++
		}
		require.Equal(c.T, keys, n)
		require.Less(c.T, c.Now()-start, keys*sync/5)
	})
}

// TestSimMergedCounterStays: what was counted without a TTL does not expire with a concurrent
// value that has one.
func TestSimMergedCounterStays(t *testing.T) {
	one := func(_ int, o *kvstore.Options) { o.Read, o.Write = kvstore.One, kvstore.One }
	kvtest.Run(t, 1, &kvtest.Options{Configure: one}, func(c *kvtest.Cluster) {
		c.Ready()
		c.Settle()
		a, b := c.Node(0).DB(), c.Node(1).DB()
		c.Partition([]int{0})
		time.Sleep(30 * time.Second)
		require.NoError(c.T, a.Counter("n").Add(ctx, 100))
		require.NoError(c.T, b.Counter("n").Add(ctx, 10, kvstore.Quorum))
		_, err := b.Update(ctx, "n", func(it kvstore.Item) ([]byte, error) { return it.Value, nil }, kvstore.TTL(time.Hour))
		require.NoError(c.T, err)
		c.Heal()
		sim.AwaitConvergence(c, time.Minute)
		require.NoError(c.T, a.Counter("n").Add(ctx, 1))
		it, err := a.Get(ctx, "n", kvstore.All)
		require.NoError(c.T, err)
		require.Zero(c.T, it.Expires)
	})
}

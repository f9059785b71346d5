package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/transport"
)

// underLoad makes calls of all kinds while something happens. None may fail, or count twice.
func underLoad(t testing.TB, cl *client.Client, callers int, happen func()) {
	var over atomic.Bool
	var wg sync.WaitGroup
	defer wg.Wait()
	defer over.Store(true)
	for i := range callers {
		wg.Go(func() {
			for k, n := key(i), 1; !over.Load() && !t.Failed(); n++ {
				var b kvstore.Batch
				b.Put(k+"a", nil)
				b.Delete(k + "b")
				it, err := cl.Update(ctx, k+"updated", lengthen)
				assert.NoError(t, errors.Join(err, cl.Counter(k).Add(ctx, 1), errOf(cl.Put(ctx, k+"c", nil)), cl.Apply(ctx, &b), errOf(cl.GetMany(ctx, []string{k + "a", k + "b"}))))
				count, err := cl.Counter(k).Value(ctx)
				assert.NoError(t, err)
				assert.Equal(t, []int{n, n}, []int{int(count), len(it.Value)})
			}
		})
	}
	happen()
}

func TestRollingRestartAtNewAddresses(t *testing.T) {
	effort.SkipInQuickRun(t)
	kvtest.Seeds(t, 2, func(t *testing.T, seed uint64) {
		port := 1
		kvtest.Run(t, seed, &kvtest.Options{Nodes: 3 + int(seed%3), MaxDelay: 10 * time.Millisecond, Configure: func(i int, o *kvstore.Options) { o.Listen = fmt.Sprintf("n%d:%d", i, port) }}, func(c *kvtest.Cluster) {
			c.Settle()
			cl := c.Client(nil, 0)
			underLoad(c.T, cl, 4, func() {
				for port = 1; port <= 2; port++ {
					for i := range c.Nodes() {
						time.Sleep(100 * time.Millisecond)
						c.Stop(i)
						time.Sleep(200 * time.Millisecond)
						c.Restart(i)
						soon, cancel := context.WithTimeout(ctx, 10*time.Second)
						require.NoError(c.T, c.Node(i).DB().Ready(soon))
						cancel()
					}
				}
			})
			time.Sleep(3 * time.Second)
			require.Len(c.T, cl.Metrics().Connected, len(c.Nodes()))
		})
	})
}

func TestRollingRestartOverTCP(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	var nodes [3]*kvstore.DB
	disks := []vfs.FS{vfs.NewMem(1), vfs.NewMem(2), vfs.NewMem(3)}
	nodes[0] = open(t, kvstore.Options{FS: disks[0], GossipInterval: 100 * time.Millisecond})
	start := func(i int) {
		nodes[i] = open(t, kvstore.Options{FS: disks[i], GossipInterval: 100 * time.Millisecond, Seeds: []string{nodes[(i+2)%3].Addr()}})
	}
	// Ready needs only a majority, so the third node may not have reached the new one yet.
	allReachAll := func() bool {
		return !slices.ContainsFunc(nodes[:], func(db *kvstore.DB) bool {
			s, err := db.Status(ctx)
			return err != nil || len(s.Members) < len(nodes) || slices.ContainsFunc(s.Members, func(m kvstore.MemberStatus) bool { return m.Silent || m.Joining })
		})
	}
	start(1)
	start(2)
	cl := dial(t, nodes[0].Addr(), nil)
	underLoad(t, cl, 8, func() {
		for i := range nodes {
			require.Eventually(t, allReachAll, time.Minute, time.Millisecond)
			from := cl.Metrics().Calls
			require.Eventually(t, func() bool { return cl.Metrics().Calls > from+300 || t.Failed() }, time.Minute, time.Millisecond)
			require.NoError(t, nodes[i].Close())
			start(i)
		}
	})
}

func TestTheOnlyNodeRestarts(t *testing.T) {
	sim.RunWhenReady(t, &kvtest.Options{Nodes: 1}, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		underLoad(t, cl, 4, func() {
			time.Sleep(50 * time.Millisecond)
			c.Stop(0)
			time.Sleep(3 * time.Second)
			c.Restart(0)
		})
		c.Stop(0)
		require.ErrorContains(t, cl.Delete(ctx, "k"), "n0:1: connection refused")
		start := c.Now()
		requireFailure(t, cl.Delete(ctx, "k"), kvstore.ErrUnavailable, kvstore.NotApplied)
		require.Equal(t, start, c.Now(), "after a while calls fail at once")
		c.Restart(0)
		require.NoError(t, cl.Ready(ctx))
		put(t, cl, "k", "v")
	})
}

func TestUpdateOutlastsItsNode(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		stop := sync.OnceFunc(func() { c.Stop(1) })
		it, err := cl.Update(ctx, keyAt(cl.Ring(), 1), func(it kvstore.Item) ([]byte, error) { stop(); return lengthen(it) })
		require.NoError(t, err)
		require.Equal(t, "+", string(get(t, cl, it.Key).Value))
	})
}

func TestWriteWithoutAnswerIsNotSentAgain(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		counter := cl.Counter(keyAt(cl.Ring(), 1))
		c.SlowDisk(1, 100*time.Millisecond)
		c.SlowDisk(2, 100*time.Millisecond) // so that no majority answers before the cut
		done := make(chan error)
		go func() { done <- counter.Add(ctx, 1) }()
		time.Sleep(50 * time.Millisecond)
		c.CutClients(1)
		c.Stop(1)
		c.Heal()
		requireFailure(t, <-done, kvstore.ErrPartial, kvstore.Unknown)
		n, err := counter.Value(ctx)
		require.NoError(t, err)
		require.EqualValues(t, 1, n)
	})
}

func TestFrozenNode(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		cl := c.Client(nil)
		k := keyAt(cl.Ring(), 1)
		put(t, cl, k, "v", kvstore.All)
		c.Freeze(1, 20*time.Second)
		start := c.Now()
		var wg sync.WaitGroup
		for range 40 { // more than the budgets pay for
			wg.Go(func() { assert.NoError(t, errOf(cl.Get(ctx, k))) })
		}
		time.Sleep(300 * time.Millisecond)
		put(t, cl, k, "w")
		require.Less(t, c.Now()-start, 400*time.Millisecond)
		wg.Wait()
		time.Sleep(25 * time.Second)
		at, _ := trace(c, func() { get(t, cl, k) })
		require.EqualValues(t, 1, at)
	})
}

func TestBudgets(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		const calls = 400
		cl := c.Client(&client.Options{Read: kvstore.One})
		k := keyAt(cl.Ring(), 1)
		put(t, cl, k, "v", kvstore.All)
		for i := range calls {
			start := c.Now()
			if i == 50 {
				c.Freeze(1, 150*time.Millisecond)
			}
			for n := 0; n < 3 && i > 100 && i%8 == 0; n++ {
				c.Freeze(n, 150*time.Millisecond)
			}
			if get(t, cl, k); i == 50 {
				require.Less(t, c.Now()-start, 30*time.Millisecond, "the hedge has answered")
			}
			time.Sleep(100 * time.Millisecond)
		}
		var gets uint64
		for _, n := range c.Nodes() {
			gets += n.DB().Metrics().Gets
		}
		require.InDelta(t, calls*1.05-2, gets, 2)

		c.Stop(1)
		c.Stop(2)
		cl = c.Client(nil)
		for range calls {
			require.ErrorIs(t, cl.Delete(ctx, k), kvstore.ErrUnavailable)
		}
		require.InDelta(t, calls*1.1+10, c.Node(0).DB().Metrics().Deletes, 1)
	})
}

func TestUpdateSlowerThanItsNodeWaits(t *testing.T) {
	inMemory(t, func(t *testing.T, network *transport.Network) {
		via := network.Transport("all")
		db := open(t, kvstore.Options{Listen: "n:1", Transport: via, MaxRequest: time.Second})
		for _, kv := range []kvstore.KV{db, dial(t, db.Addr(), &client.Options{Transport: via, Timeout: time.Minute})} {
			runs := 0
			_, err := kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) { runs++; time.Sleep(2 * time.Second); return nil, nil })
			assert.Equal(t, 1, runs)
			requireFailure(t, err, kvstore.ErrTimeout, kvstore.NotApplied)
			assert.ErrorContains(t, err, "its function took 2s (runs: 1)")
			assert.NotContains(t, err.Error(), "answer")
		}
	})
}

// TestUpdateThatWritesItsOwnKey: each run waits for the key, which its own Update holds twice as long as before.
func TestUpdateThatWritesItsOwnKey(t *testing.T) {
	const maxRequest = 2 * time.Second
	inMemory(t, func(t *testing.T, network *transport.Network) {
		via := network.Transport("all")
		db := open(t, kvstore.Options{Listen: "n:1", Transport: via, MaxRequest: maxRequest})
		for _, kv := range []kvstore.KV{db, dial(t, db.Addr(), &client.Options{Transport: via, Timeout: time.Minute})} {
			for _, level := range []kvstore.Consistency{kvstore.Quorum, kvstore.LocalOne} {
				began := time.Now()
				_, err := kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) {
					_, err := kv.Update(ctx, "k", func(kvstore.Item) ([]byte, error) { return []byte("inner"), nil }, level)
					time.Sleep(time.Millisecond) // The network takes no time, so the last run would end just at the deadline.
					return []byte("outer"), err
				}, level)
				assert.ErrorContains(t, err, "do not let it write its own key", "%T at %v", kv, level)
				assert.Less(t, time.Since(began), maxRequest*11/10, "%T at %v", kv, level)
			}
		}
	})
}

//go:build system || invariants

package integration_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/ring"
)

func awaitSafeToStop(c *kvtest.Cluster, node int, most time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	return c.Node(node).DB().AwaitSafeToStop(ctx)
}

// TestSimFewerReplicas: every way to fewer replicas than wanted can be refused, and is told.
func TestSimFewerReplicas(t *testing.T) {
	var log bytes.Buffer
	o := &kvtest.Options{Configure: func(i int, o *kvstore.Options) {
		if i == 2 {
			o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		}
	}}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitStableMembership(c)
		sim.PutTestValue(c, 0, "key", 1)
		db, before := c.Node(0).DB(), sim.Status(c, 0)
		require.Zero(c.T, before.MissingReplicas)
		for _, change := range []kvstore.Change{{Remove: []string{"n2"}}, {Weights: map[string]float64{"n1": 0}}, {N: 5}} {
			p, err := db.Plan(ctx, change)
			require.NoError(c.T, err)
			require.Less(c.T, p.Replicas, p.WantedReplicas)
			require.Contains(c.T, p.String(), "replicas are wanted")
			change.KeepReplicas = true
			_, err = db.Plan(ctx, change)
			require.ErrorIs(c.T, err, kvstore.ErrInvalid)
			_, err = carryOut(ctx, db, change)
			require.ErrorContains(c.T, err, "KeepReplicas forbids")
		}
		require.Equal(c.T, before.Epoch, sim.Status(c, 0).Epoch)
		for _, change := range []kvstore.Change{{Remove: []string{"n2"}, N: 2}, {Remove: []string{"n2"}, Add: []ring.Node{{ID: "n3", Weight: 1}}}} {
			change.KeepReplicas = true
			_, err := db.Plan(ctx, change)
			require.NoError(c.T, err)
		}

		require.NoError(c.T, c.Node(2).DB().Leave(ctx))
		c.Stop(2)
		require.Contains(c.T, log.String(), "2 of the 3 replicas")
		require.Equal(c.T, 1, sim.Status(c, 0).MissingReplicas)
		mustChange(c, 0, kvstore.Change{Weights: map[string]float64{"n1": 2}, KeepReplicas: true}) // it is no worse
		mustChange(c, 0, kvstore.Change{N: 2})
		require.Zero(c.T, sim.Status(c, 0).MissingReplicas)
	})
}

// Of two members that leave at once, only one may if the other is then needed.
func TestSimKeepReplicasAtOnce(t *testing.T) {
	sim.Run(t, 1, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster) {
		sim.AwaitStableMembership(c)
		sim.PutTestValue(c, 0, "key", 1)
		first := carryOutAside(c.Node(0).DB(), kvstore.Change{Remove: []string{"n2"}, KeepReplicas: true})
		second := carryOutAside(c.Node(1).DB(), kvstore.Change{Remove: []string{"n3"}, KeepReplicas: true})
		a, b := <-first, <-second
		require.NotEqual(c.T, a == nil, b == nil, "%v, %v", a, b)
		require.Len(c.T, sim.Status(c, 0).Members, 3)
	})
}

// TestSimAwaitSafeToStop waits for a member that is down, for one that is empty, and for the end
// of its own leave.
func TestSimAwaitSafeToStop(t *testing.T) {
	withData(t, &kvtest.Options{Nodes: 4, Configure: slowMoves}, func(c *kvtest.Cluster) {
		require.NoError(c.T, awaitSafeToStop(c, 0, time.Minute))
		c.Crash(1)
		err := awaitSafeToStop(c, 0, 3*time.Second)
		require.ErrorIs(c.T, err, context.DeadlineExceeded)
		require.ErrorContains(c.T, err, "n1 does not answer")
		c.LoseDisk(1)
		c.Restart(1)
		require.NoError(c.T, awaitSafeToStop(c, 0, time.Minute))
		require.Zero(c.T, c.Node(1).DB().Metrics().Incomplete)
		require.NotEmpty(c.T, sim.LocalRecords(c, 1))

		left := carryOutAside(c.Node(0).DB(), kvstore.Change{Remove: []string{"n3"}})
		awaitCopying(c, 0)
		require.Contains(c.T, sim.IDsUnsafeToStop(sim.Status(c, 0)), "n3")
		require.ErrorContains(c.T, awaitSafeToStop(c, 3, time.Second), "it is leaving")
		require.NoError(c.T, awaitSafeToStop(c, 3, 10*time.Minute))
		c.Retire(3)
		require.NoError(c.T, <-left)
	})
}

// TestSimHealthyOnceRecovered: a replacement does not wait for the turns of routine exchanges.
func TestSimHealthyOnceRecovered(t *testing.T) {
	for _, nodes := range []int{3, 6} {
		sim.Run(t, 1, &kvtest.Options{Nodes: nodes}, func(c *kvtest.Cluster) {
			sim.AwaitStableMembership(c)
			newArchivist(c).write(c.Node(0), 100)
			c.Stop(2)
			c.LoseDisk(2)
			c.Restart(2)
			db := c.Node(2).DB()
			sim.WaitUntil(c, time.Minute, "the recovery", func() bool { return db.Metrics().Healed > 0 && db.Metrics().Incomplete == 0 })
			sim.WaitUntil(c, 3*time.Second, "health", func() bool { return db.Health(ctx) == nil })
		})
	}
}

// TestSimSlowIsNotDown: while all writes succeed, no quorum is lost and the nodes take calls.
func TestSimSlowIsNotDown(t *testing.T) {
	for name, slow := range map[string]struct {
		nodes         int
		sync, network time.Duration
	}{
		"disks":           {nodes: 3, sync: 350 * time.Millisecond},
		"very slow disks": {nodes: 3, sync: 1500 * time.Millisecond},
		"single node":     {nodes: 1, sync: 700 * time.Millisecond},
		"network":         {nodes: 3, network: 300 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			var distance atomic.Int64
			o := &kvtest.Options{Nodes: slow.nodes, Distance: func(int, int) time.Duration { return time.Duration(distance.Load()) }}
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				sim.AwaitStableMembership(c)
				c.Settle()
				distance.Store(int64(slow.network))
				for i := range slow.nodes {
					c.SlowDisk(i, slow.sync)
				}
				var writers sync.WaitGroup
				var over atomic.Bool
				defer writers.Wait()
				defer over.Store(true)
				for w := range 6 {
					writers.Go(func() {
						for i := 0; !over.Load(); i++ {
							if _, err := c.Node(w%slow.nodes).DB().Put(ctx, fmt.Sprint(w, "/", i), []byte("v")); err != nil {
								c.T.Error(err)
							}
							time.Sleep(time.Duration(w) * 37 * time.Millisecond)
						}
					})
				}
				time.Sleep(10 * time.Second)
				for range 10 {
					s := sim.Status(c, 0)
					require.Zero(c.T, s.NoQuorum)
					require.Empty(c.T, s.Advice)
					require.Empty(c.T, sim.IDsUnsafeToStop(s))
					require.NoError(c.T, c.Node(0).DB().Health(ctx))
					time.Sleep(330 * time.Millisecond)
				}
			})
		})
	}
}

// One slow disk among quick ones is a reason to send the callers elsewhere.
func TestSimOneSlowDiskIsUnhealthy(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		sim.AwaitStableMembership(c)
		c.SlowDisk(1, 2*time.Second)
		require.ErrorContains(c.T, c.Node(1).DB().Health(ctx), "check the disk")
		require.NoError(c.T, c.Node(0).DB().Health(ctx))
	})
}

// TestSimPlannedBytes compares a plan with the move, for data whose size on disk misleads.
func TestSimPlannedBytes(t *testing.T) {
	effort.SkipInQuickRun(t)
	random := func(n int) []byte {
		b := make([]byte, n)
		_, _ = rand.NewChaCha8([32]byte{}).Read(b)
		return b
	}
	for name, data := range map[string]struct {
		keys, rounds      int
		value             []byte
		deleted, inTables bool
	}{
		"overwritten":           {keys: 300, rounds: 6, value: random(20)},
		"overwritten in tables": {keys: 300, rounds: 3, value: random(200), inTables: true},
		"deleted":               {keys: 300, rounds: 1, value: random(1000), deleted: true},
		"compressible":          {keys: 300, rounds: 1, value: make([]byte, 4000), inTables: true},
		"few and large":         {keys: 7, rounds: 1, value: random(300 << 10)},
	} {
		t.Run(name, func(t *testing.T) {
			sim.Run(t, 1, &kvtest.Options{Nodes: 4, Spares: 1, Configure: func(i int, o *kvstore.Options) { o.Proxy = i == 3 }}, func(c *kvtest.Cluster) {
				sim.AwaitStableMembership(c)
				var puts, deletes kvstore.Batch
				for k := range data.keys {
					puts.Put(fmt.Sprint("session/", k), data.value)
					if data.deleted && k%10 > 0 {
						deletes.Delete(fmt.Sprint("session/", k))
					}
				}
				for range data.rounds {
					err := c.Node(0).DB().Apply(ctx, &puts, kvstore.All)
					require.NoError(c.T, err)
					for i := 0; i < 3 && data.inTables; i++ {
						require.NoError(c.T, probe.Compact(c.Node(i).DB()))
					}
				}
				err := c.Node(0).DB().Apply(ctx, &deletes, kvstore.All)
				require.NoError(c.T, err)
				p, err := c.Node(3).DB().Plan(ctx, kvstore.Change{Add: []ring.Node{{ID: "n4", Weight: 1}}}) // at the proxy
				require.NoError(c.T, err)
				c.Restart(4)
				sim.AwaitStableMembership(c)
				require.InEpsilon(c.T, c.Node(4).DB().Metrics().MovedInBytes, p.Bytes, 0.1)
			})
		})
	}
}

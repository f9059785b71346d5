package nodetest

import (
	"cmp"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// TestSimReadyBesideVerification: a node that has missed a few writes is healthy as soon as it has them,
// although it is in the middle of its daily comparison of all data, which takes far longer.
func TestSimReadyBesideVerification(t *testing.T) {
	effort.Long(t)
	var delay, verifier atomic.Int64
	o := &kvtest.Options{Stall: time.Minute, Configure: func(i int, o *kvstore.Options) {
		o.HintBytes = 1000
		o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
			if op.Kind == vfs.OpRead && delay.Load() > 0 && calledBy("internal/repair.(*Repair).verifyLoop") {
				verifier.Store(int64(i + 1))
			}
			return nil
		})
		sim.SlowReads(o, &delay)
	}}
	sim.Run(t, 18, o, func(c *kvtest.Cluster) { // with this seed a comparison begins within the first hour
		c.Ready()
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillNoise(n.DB(), now, 2000, 4000))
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
	effort.Long(t)
	var delay atomic.Int64
	sim.Run(t, 1, &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { sim.SlowReads(o, &delay) }}, func(c *kvtest.Cluster) {
		c.Ready()
		now := time.Now()
		for _, n := range c.Nodes() {
			require.NoError(c.T, probe.FillNoise(n.DB(), now, 1500, 4000))
			require.NoError(c.T, probe.Compact(n.DB()))
		}
		time.Sleep(sim.TwoRounds)
		delay.Store(int64(200 * time.Millisecond))
		defer delay.Store(0)
		done := make(chan error, 1)
		sim.Put(c, 0, "key", 0)
		go func() {
			var failed error
			for _, err := range c.Node(0).DB().Repair(ctx) {
				failed = cmp.Or(failed, err)
			}
			done <- failed
		}()
		for i := 1; len(done) == 0; i++ {
			sim.Put(c, 0, "key", i)
			time.Sleep(200 * time.Millisecond)
		}
		require.NoError(c.T, <-done)
	})
}

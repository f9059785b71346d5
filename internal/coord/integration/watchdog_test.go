//go:build system || invariants

package integration_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// watchdogSlack is the watchdog's interval, rounded up.
const watchdogSlack = 26 * time.Millisecond

// forEachWatchdogPhase calls check at various times after a put has set the watchdog's timer. It passes a key that
// is only on disk, and the delay of node 0's disk reads.
func forEachWatchdogPhase(t *testing.T, nodes int, check func(c *kvtest.Cluster, key string, readDelay *atomic.Int64)) {
	for _, pause := range []time.Duration{0, 40 * time.Millisecond, 90 * time.Millisecond, time.Second} {
		var delay atomic.Int64
		o := &kvtest.Options{Nodes: nodes, Configure: func(i int, o *kvstore.Options) {
			if i == 0 {
				sim.DelayTableReads(o, &delay)
			}
		}}
		t.Run(fmt.Sprint(pause), func(t *testing.T) {
			sim.Run(t, 1, o, func(c *kvtest.Cluster) {
				sim.AwaitMembers(c, nodes)
				c.Settle()
				sim.FillAllNodesWithSameKeys(c, 10)
				sim.PutTestValue(c, 0, "earlier", 0)
				time.Sleep(pause)
				defer delay.Store(0)
				check(c, "key-000000000007", &delay)
			})
		})
	}
}

// Only the watchdog can end these calls, because they wait for the local disk and their context has no timer.
func TestSimWatchdogTimesOutPromptly(t *testing.T) {
	for _, timeout := range []time.Duration{5 * time.Millisecond, 60 * time.Millisecond, 310 * time.Millisecond} {
		for _, writes := range []bool{false, true} {
			forEachWatchdogPhase(t, 1, func(c *kvtest.Cluster, key string, readDelay *atomic.Int64) {
				limited := &run.TimerlessContext{Context: ctx, Until: time.Now().Add(timeout)}
				var err error
				if writes {
					c.SlowDisk(0, time.Second)
					_, err = c.Node(0).DB().Put(limited, "new", nil)
				} else {
					readDelay.Store(int64(time.Second))
					_, err = c.Node(0).DB().Get(limited, key)
				}
				require.ErrorIs(c.T, err, kvstore.ErrTimeout)
				require.WithinRange(c.T, time.Now(), limited.Until, limited.Until.Add(watchdogSlack))
			})
		}
	}
}

func TestSimCancelNeedsNoWatchdog(t *testing.T) {
	forEachWatchdogPhase(t, 1, func(c *kvtest.Cluster, key string, readDelay *atomic.Int64) {
		readDelay.Store(int64(time.Second))
		ctx, cancel := context.WithCancel(ctx)
		time.AfterFunc(time.Millisecond, cancel)
		start := c.Now()
		_, err := c.Node(0).DB().Get(ctx, key)
		require.ErrorIs(c.T, err, context.Canceled)
		require.Equal(c.T, time.Millisecond, c.Now()-start)
	})
}

func TestSimWatchdogHedgesOnTime(t *testing.T) {
	forEachWatchdogPhase(t, 3, func(c *kvtest.Cluster, key string, readDelay *atomic.Int64) {
		db := c.Node(0).DB()
		readDelay.Store(int64(time.Second))
		done := make(chan error, 1)
		go func() {
			_, err := db.Get(ctx, key, kvstore.One)
			done <- err
		}()
		time.Sleep(100 * time.Millisecond)
		require.Zero(c.T, db.Metrics().SpareReads)
		time.Sleep(watchdogSlack)
		require.EqualValues(c.T, 1, db.Metrics().SpareReads)
		require.NoError(c.T, <-done)
	})
}

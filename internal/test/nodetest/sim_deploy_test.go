//go:build system || invariants

package nodetest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// deployed runs a scenario on a cluster that holds the keys "0" to "99".
func deployed(t *testing.T, o *kvtest.Options, scenario func(context.Context, *kvtest.Cluster)) {
	kvtest.Run(t, 1, o, func(c *kvtest.Cluster) {
		ctx, cancel := context.WithTimeout(c.T.Context(), 20*time.Minute)
		defer cancel()
		c.Settle()
		for i := range 100 {
			_, err := c.Node(0).Put(ctx, fmt.Sprint(i), []byte("value"))
			require.NoError(c.T, err)
		}
		scenario(ctx, c)
	})
}

func TestSimDeadJoinerBlocksNoStop(t *testing.T) {
	effort.SkipInQuickRun(t)
	slow := func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 10 }
	deployed(t, &kvtest.Options{Spares: 1, Configure: slow}, func(ctx context.Context, c *kvtest.Cluster) {
		c.Restart(3)
		c.Ready()
		c.Retire(3)
		require.NoError(c.T, c.Node(0).DB().AwaitSafeToStop(ctx))
	})
}

func TestSimFirstCallAfterAllRestart(t *testing.T) {
	effort.SkipInQuickRun(t)
	deployed(t, nil, func(ctx context.Context, c *kvtest.Cluster) {
		for round := range 30 {
			for i := range 3 {
				c.Crash(i)
			}
			var all sync.WaitGroup
			for i := range 3 {
				all.Go(func() {
					time.Sleep(time.Duration(round*i*i*13%90) * time.Millisecond)
					c.Restart(i)
					assert.NoError(c.T, c.Node(i).DB().Ready(ctx))
					assert.NoError(c.T, c.Node(i).DB().Touch(ctx, fmt.Sprint(i), time.Hour))
				})
			}
			all.Wait()
		}
	})
}

func TestSimUnwrittenMajorityRestarts(t *testing.T) {
	kvtest.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		for i := range 3 {
			c.Crash(i)
		}
		c.Restart(0)
		c.Restart(1)
		c.Ready()
		_, err := c.Node(0).Put(c.T.Context(), "first", nil)
		require.NoError(c.T, err)
	})
}

func TestSimRejoinAfterInterruptedLeave(t *testing.T) {
	slow := func(_ int, o *kvstore.Options) { o.Rejoin, o.MoveBytesPerSecond = true, 100 }
	deployed(t, &kvtest.Options{Nodes: 4, Configure: slow}, func(ctx context.Context, c *kvtest.Cluster) {
		grace, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		require.Error(c.T, c.Node(3).DB().Leave(grace))
		c.Stop(3)
		c.Restart(3)
		c.Ready()
		for _, err := range c.Node(3).DB().Change(ctx, kvstore.Change{}) {
			require.NoError(c.T, err)
		}
		require.ErrorIs(c.T, c.Node(3).DB().Ready(ctx), kvstore.ErrReopen)
	})
}

// A service that recovers from panics, as net/http does, goes on with the same node and the same key.
func TestSimPanicInCallback(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		merge := kvstore.MergeFunc(func(a, _ []byte) []byte { return a })
		o := &kvtest.Options{Nodes: nodes, Configure: func(_ int, o *kvstore.Options) { o.Conflicts = merge }}
		deployed(t, o, func(ctx context.Context, c *kvtest.Cluster) {
			db := c.Node(0).DB()
			update := func(level kvstore.Consistency) {
				_, _ = db.Update(ctx, "0", func(kvstore.Item) ([]byte, error) { panic("callback") }, level)
			}
			for _, call := range []func(){
				func() { update(kvstore.Quorum) },
				func() { update(kvstore.One) },
				func() {
					for range db.Scan(ctx) {
						panic("callback")
					}
				},
				func() {
					for range db.Watch(ctx) {
						panic("callback")
					}
				},
			} {
				var callers sync.WaitGroup
				for range 3 {
					callers.Go(func() { assert.PanicsWithValue(c.T, "callback", call) })
					callers.Go(func() {
						_, err := db.Update(ctx, "0", func(kvstore.Item) ([]byte, error) { return []byte("next"), nil })
						assert.NoError(c.T, err)
					})
				}
				callers.Wait()
			}
			c.Stop(0)
		})
	}
}

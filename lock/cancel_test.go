package lock_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

func TestCancelledClaimOfAClientIsUndone(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		client := c.Client(nil)
		for _, kv := range []kvstore.KV{client, struct{ kvstore.KV }{client}} {
			for after := time.Duration(0); ; after += 200 * time.Microsecond {
				cancelled, cancel := context.WithCancel(ctx)
				time.AfterFunc(after, cancel)
				l, err := lock.Acquire(cancelled, kv, name, ttl)
				if err == nil {
					require.NoError(t, l.Release(ctx))
					break
				}
				require.ErrorIs(t, err, context.Canceled)
				require.Equal(t, kvstore.NotApplied, kvstore.OutcomeOf(err), "%T after %v: %v", kv, after, err)
				time.Sleep(50 * time.Millisecond)
				free(t, kv)
			}
		}
	})
}

func TestCancelledClaimWaitsAtMostASecond(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		client := c.Client(nil)
		for i := range c.Nodes() {
			c.SlowDisk(i, 2*time.Second)
			defer c.SlowDisk(i, 0)
		}
		const after = 100 * time.Millisecond
		cancelled, cancel := context.WithCancel(ctx)
		time.AfterFunc(after, cancel)
		began := time.Now()
		_, err := lock.Acquire(cancelled, client, name, ttl)
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, kvstore.Unknown, kvstore.OutcomeOf(err))
		require.LessOrEqual(t, time.Since(began), after+time.Second)
	})
}

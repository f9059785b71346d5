package lock_test

import (
	"context"
	"flag"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lock"
)

var (
	overloadRate    = flag.Int("arrivals", 120, "how many callers arrive per second in TestLastingOverload")
	overloadTimeout = flag.Duration("wait", 1500*time.Millisecond, "the callers' timeout in TestLastingOverload")
	overloadPeriod  = flag.Duration("period", 3*time.Second, "how long TestLastingOverload measures")
)

// timeBurst returns how long the lock takes to serve n callers that arrive at once. All must be served in time.
func timeBurst(t *testing.T, kvs []kvstore.KV, n int, timeout time.Duration) time.Duration {
	began := time.Now()
	var waiters crowd
	for i := range n {
		waiters.add(t, within(t, timeout), kvs[i%len(kvs)], i)
	}
	waiters.Wait()
	require.Len(t, waiters.served, n)
	return time.Since(began)
}

func TestLastingOverload(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	for _, way := range []string{"embedded", "client"} {
		t.Run(way, func(t *testing.T) {
			if way == "client" {
				effort.SkipInQuickRun(t)
			}
			sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
				kvs := []kvstore.KV{c.Node(0).DB(), c.Node(1).DB(), c.Node(2).DB()}
				if way == "client" {
					kvs = []kvstore.KV{c.Client(nil), c.Client(nil)}
				}
				capacity := 30 / timeBurst(t, kvs, 30, time.Minute).Seconds()
				served := servedUnderOverload(t, kvs)
				t.Logf("served %.0f callers per second, with a capacity of %.0f", served, capacity)
				require.Greater(t, served, capacity*0.6)
				once(t, kvs[0])
			})
		})
	}
}

// servedUnderOverload returns how many callers per second get the lock once the wait has grown to their timeout.
func servedUnderOverload(t *testing.T, kvs []kvstore.KV) float64 {
	measured := *overloadPeriod
	timeout := *overloadTimeout
	// The lock is held for the first timeout, so that the backlog builds up quickly.
	holder := try(t, kvs[0])
	var waiters crowd
	waiters.Go(func() {
		time.Sleep(timeout)
		assert.NoError(t, holder.Release(ctx))
	})
	from := time.Now().Add(timeout + time.Second)
	until := from.Add(measured)
	for i := 0; time.Now().Before(until); i++ {
		waiters.Go(func() {
			waiting := within(t, timeout)
			l, err := lock.Acquire(waiting, kvs[i%len(kvs)], name, ttl)
			if err != nil {
				assert.ErrorIs(t, err, context.DeadlineExceeded)
				assert.Error(t, waiting.Err(), "Acquire returned before its deadline")
				return
			}
			if time.Now().After(from) && time.Now().Before(until) {
				waiters.mu.Lock()
				waiters.served = append(waiters.served, i)
				waiters.mu.Unlock()
			}
			assert.NoError(t, l.Release(ctx))
		})
		time.Sleep(time.Second / time.Duration(*overloadRate))
	}
	waiters.Wait()
	for i, id := range waiters.served {
		// Only callers that arrive at about the same time may change places.
		assert.Less(t, slices.Max(waiters.served[:i+1])-id, *overloadRate/4, "caller %d was overtaken", id)
	}
	return float64(len(waiters.served)) / measured.Seconds()
}

func TestBurstThatBarelyFitsItsTimeoutIsServed(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		kvs := []kvstore.KV{c.Client(nil)}
		needed := timeBurst(t, kvs, 50, time.Minute)
		timeBurst(t, kvs, 50, needed*5/4)
	})
}

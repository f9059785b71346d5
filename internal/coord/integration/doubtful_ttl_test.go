//go:build system || invariants

package integration_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
)

// checkExpiryAfterSteps steps all clocks ahead before each write. The key must then expire a minute after the new time.
func checkExpiryAfterSteps(t *testing.T, c *kvtest.Cluster, key string, writes ...func(now time.Time) error) {
	for i, write := range writes {
		time.Sleep(10 * time.Second)
		offset := time.Duration(i+1) * time.Hour
		stepAllClocks(c, offset)
		now := time.Now().Add(offset)
		require.NoError(t, write(now), "write %d", i)
		time.Sleep(10 * time.Second)
		it, err := db(c, 0).Get(ctx, key)
		assert.NoError(t, err, "write %d", i)
		assert.WithinDuration(t, now.Add(time.Minute), it.Expires, time.Second, "write %d", i)
		require.NoError(t, db(c, 0).Delete(ctx, key))
	}
}

func TestSimClientTTLCountsFromAStepOfAllClocks(t *testing.T) {
	sim.RunWhenReady(t, nil, func(t *testing.T, c *kvtest.Cluster) {
		warmUpBallots(t, c)
		remote := c.Client(nil)
		ttl := kvstore.TTL(time.Minute)
		checkExpiryAfterSteps(t, c, "key",
			func(time.Time) error {
				_, err := remote.Put(ctx, "key", []byte("value"), ttl)
				return err
			},
			func(time.Time) error {
				_, err := remote.Update(ctx, "key", increment, ttl)
				return err
			},
			func(time.Time) error { return remote.Counter("key").Add(ctx, 1, ttl) },
			func(time.Time) error { return remote.Set("key").Add(ctx, "element", kvstore.TTLIfNone(time.Minute)) })
	})
}

// The member that coordinates a forwarded write may learn of a step before or after the sender.
func TestSimForwardedTTLCountsFromAStepOfAllClocks(t *testing.T) {
	for name, fastNode := range map[string]int{"sender first": 0, "sender last": 4} {
		t.Run(name, func(t *testing.T) { forwardAfterSteps(t, fastNode) })
	}
}

// forwardAfterSteps writes through node 0, which is no owner. Only fastNode is near all other nodes.
func forwardAfterSteps(t *testing.T, fastNode int) {
	o := concatenatingCluster(0)
	o.Nodes = 5
	o.Distance = func(a, b int) time.Duration {
		if a == fastNode || b == fastNode {
			return time.Millisecond
		}
		return 30 * time.Millisecond
	}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		key := sim.KeyOwnedBy(db(c, 0), "n2", "n3", "n4")
		putWith := func(expiry kvstore.PutOption) error {
			_, err := db(c, 0).Put(ctx, key, []byte("value"), expiry)
			return err
		}
		checkExpiryAfterSteps(t, c, key,
			func(time.Time) error { return putWith(kvstore.TTL(time.Minute)) },
			func(time.Time) error {
				_, err := db(c, 0).Update(ctx, key, increment, kvstore.TTL(time.Minute))
				return err
			},
			func(now time.Time) error { return putWith(kvstore.ExpiresAt(now.Add(time.Minute))) },
			func(now time.Time) error {
				for node := 1; node < o.Nodes; node++ {
					db(c, node).Time() // The node notices the step, and compares the clocks.
				}
				time.Sleep(10 * time.Millisecond)
				return putWith(kvstore.ExpiresAt(now.Add(time.Minute)))
			})

		// An absolute expiry that a step skips has passed. The first put spares the second a probe of the owner.
		require.NoError(t, putWith(kvstore.TTL(time.Millisecond)))
		expiry := db(c, 0).Time().Add(time.Minute)
		stepAllClocks(c, 24*time.Hour)
		require.NoError(t, putWith(kvstore.ExpiresAt(expiry)))
		time.Sleep(10 * time.Second)
		absent(t, db(c, 0), key)
	})
}

// Two owners are so near each other that a prepare ends before most voters have reported their time.
func TestSimTTLOfAQuickBallotCountsFromAStepOfAllClocks(t *testing.T) {
	o := &kvtest.Options{Nodes: 5, Distance: func(a, b int) time.Duration {
		if max(a, b) <= 1 {
			return time.Millisecond
		}
		return 30 * time.Millisecond
	}}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		warmUpBallots(t, c)
		key := sim.KeyOwnedBy(db(c, 0), "n0", "n1")
		ttl := kvstore.TTL(time.Minute)
		checkExpiryAfterSteps(t, c, key,
			func(time.Time) error { return db(c, 0).Counter(key).Add(ctx, 1, ttl) },
			func(time.Time) error { return db(c, 0).Set(key).Add(ctx, "element", kvstore.TTLIfNone(time.Minute)) },
			func(time.Time) error {
				_, err := db(c, 0).Update(ctx, key, increment, ttl)
				return err
			})
	})
}

func TestSimTTLFromAFailedDiskCountsFromAStepOfAllClocks(t *testing.T) {
	o := &kvtest.Options{Nodes: 5, Distance: func(a, b int) time.Duration {
		if a == 4 || b == 4 {
			return time.Millisecond
		}
		return 30 * time.Millisecond
	}}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		c.FailDisk(4, kvtest.DiskReadOnly)
		_, _ = db(c, 4).Put(ctx, sim.KeyOwnedBy(db(c, 0), "n4"), nil)
		before := db(c, 4).Metrics().Forwards
		checkExpiryAfterSteps(t, c, "key", func(time.Time) error {
			_, err := db(c, 4).Put(ctx, "key", []byte("value"), kvstore.TTL(time.Minute))
			return err
		})
		require.Greater(t, db(c, 4).Metrics().Forwards, before)
	})
}

// A forwarded write carries its absolute expiry as a TTL, so both members must count from the same side of a step.
func TestSimForwardedExpiryStaysAbsoluteAfterAStepOfAllClocks(t *testing.T) {
	for _, isCausal := range []bool{false, true} {
		for _, fastNode := range []int{0, 2} {
			t.Run(fmt.Sprint("causal ", isCausal, ", fast node ", fastNode), func(t *testing.T) {
				forwardExpiriesAfterSteps(t, isCausal, fastNode)
			})
		}
	}
}

// forwardExpiriesAfterSteps writes through node 0, which is no owner and cannot write to its disk.
func forwardExpiriesAfterSteps(t *testing.T, isCausal bool, fastNode int) {
	o := &kvtest.Options{Nodes: 5, Distance: func(a, b int) time.Duration {
		if a == fastNode || b == fastNode {
			return time.Millisecond
		}
		return 30 * time.Millisecond
	}}
	sim.RunWhenReady(t, o, func(t *testing.T, c *kvtest.Cluster) {
		c.FailDisk(0, kvtest.DiskReadOnly)
		_, _ = db(c, 0).Put(ctx, sim.KeyOwnedBy(db(c, 0), "n0"), nil) // The node notices the fault.
		key := sim.KeyOwnedBy(db(c, 0), "n2", "n3", "n4")
		putExpiring := func(at time.Time) {
			opts := []kvstore.PutOption{kvstore.ExpiresAt(at)}
			if isCausal {
				opts = append(opts, kvstore.Replaces(kvstore.Version{}))
			}
			_, err := db(c, 0).Put(ctx, key, []byte("value"), opts...)
			require.NoError(t, err)
		}
		var offset time.Duration
		for _, delay := range []time.Duration{0, 5 * time.Millisecond, 50 * time.Millisecond} {
			for _, lifetime := range []time.Duration{time.Minute, time.Hour + time.Minute, 3 * time.Hour} {
				time.Sleep(10 * time.Second)
				expiry := db(c, 0).Time().Add(lifetime)
				require.NoError(t, db(c, 0).Delete(ctx, key)) // The put then needs no probe of the owner.
				offset += time.Hour
				stepAllClocks(c, offset)
				if delay > 0 {
					db(c, 2).Time() // The node notices the step, and compares the clocks.
					time.Sleep(delay)
				}
				putExpiring(expiry)
				time.Sleep(10 * time.Second)
				it, err := db(c, 1).Get(ctx, key)
				if lifetime < time.Hour {
					assert.ErrorIs(t, err, kvstore.ErrNotFound, "after %v", delay)
				} else {
					assert.WithinDuration(t, expiry, it.Expires, time.Second, "after %v", delay)
				}
			}
		}
	})
}

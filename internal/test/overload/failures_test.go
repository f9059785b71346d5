//go:build system || invariants

package overload

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// These tests check which failures set a limit, and for whom.

// steadyPuts starts 200 puts of 5 kB a second at node 0 while work runs.
func steadyPuts(c *kvtest.Cluster, timeout time.Duration, work func()) *tally {
	put := func(i int) error {
		limited, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		_, err := node(c, 0).Put(limited, fmt.Sprint("session/", i%200), value(i, 5000))
		return err
	}
	return beside(5*time.Millisecond, put, work)
}

// With these syncs, a put takes 150 to 300 ms whatever the load.
func TestImpatientCallersCauseNoRefusalOfOthers(t *testing.T) {
	for name, test := range map[string]struct {
		interval time.Duration
		keys     int
	}{
		"a few puts":          {200 * time.Millisecond, 1},
		"a few small batches": {200 * time.Millisecond, 100},
		"a few large batches": {700 * time.Millisecond, 1000},
		"many large batches":  {100 * time.Millisecond, 300},
	} {
		t.Run(name, func(t *testing.T) {
			setup{speed: equalVolumes(1e9), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
				impatient := func(int) error {
					var b kvstore.Batch
					for k := range test.keys {
						b.Put(fmt.Sprint("impatient/", k), nil)
					}
					limited, cancel := context.WithTimeout(ctx, 260*time.Millisecond)
					defer cancel()
					return node(c, 0).Apply(limited, &b)
				}
				var failing *tally
				puts := steadyPuts(c, 500*time.Millisecond, func() {
					slowAllDisks(c, 150*time.Millisecond)
					time.Sleep(1020 * time.Millisecond)
					failing = beside(test.interval, impatient, func() { time.Sleep(3 * time.Second) })
					slowAllDisks(c, 0)
				})
				require.NotEmpty(c.T, failing.failures)
				require.NoError(c.T, puts.firstFailure())
			})
		})
	}
}

func TestOverloadOfHurriedBatchesIsServed(t *testing.T) {
	setup{speed: equalVolumes(2e6), memory: 128 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		hurried := func(i int) error {
			return applyWithin(1200*time.Millisecond, node(c, i), fmt.Sprint(i), 6, kvstore.Quorum)
		}
		var small *tally
		batches := beside(11*time.Millisecond, hurried, func() {
			small = beside(100*time.Millisecond, smallPut(c, 0), func() { time.Sleep(25 * time.Second) })
		})
		c.T.Logf("%d batches and %d %% of the small puts served", batches.served(), small.percentServed())
		// Without a limit, only the first 50 batches succeed.
		require.Greater(c.T, batches.served(), 120)
		for _, err := range small.failures {
			require.NotContains(c.T, err.Error(), "was not sent")
		}
	})
}

func TestSilentMajorityIsNoOverload(t *testing.T) {
	hang := func(nodes ...int) func(*kvtest.Cluster) {
		return func(c *kvtest.Cluster) {
			for _, i := range nodes {
				c.FailDisk(i, kvtest.DiskHung)
			}
		}
	}
	for name, test := range map[string]struct {
		fail   func(*kvtest.Cluster)
		memory int64
		// mayRefuse is set if the owners' queues fill up, or the coordinator's own disk hangs.
		mayRefuse bool
	}{
		"cut off":           {fail: func(c *kvtest.Cluster) { c.Partition([]int{0}) }, memory: 256 << 20},
		"hung":              {fail: hang(1, 2), memory: 256 << 20},
		"hung, queues full": {fail: hang(1, 2), memory: 16 << 20, mayRefuse: true},
		"own disk hung too": {fail: hang(0, 1), memory: 256 << 20, mayRefuse: true},
	} {
		t.Run(name, func(t *testing.T) {
			setup{speed: equalVolumes(1e9), memory: test.memory}.run(t, 1, func(c *kvtest.Cluster) {
				var status kvstore.Status
				var err error
				puts := steadyPuts(c, 500*time.Millisecond, func() {
					time.Sleep(time.Second)
					test.fail(c)
					steadyBatches(c, kvstore.Quorum)
					status, err = node(c, 0).Status(ctx)
				})
				c.Heal()
				for i := range c.Nodes() {
					c.FailDisk(i, kvtest.DiskHealthy)
				}
				require.NotEmpty(c.T, puts.failures)
				require.NoError(c.T, err)
				for _, p := range status.Problems {
					require.NotEqual(c.T, "overloaded", p.Condition, p.Advice)
				}
				if !test.mayRefuse {
					require.Zero(c.T, refusedWrites(c))
				}
			})
		})
	}
}

// The puts that the cut has lost time out after it has healed, when their owners store writes again.
func TestHealedCutRefusesNothing(t *testing.T) {
	const timeout = 2 * time.Second
	setup{speed: equalVolumes(1e9), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		puts := steadyPuts(c, timeout, func() {
			time.Sleep(2 * time.Second)
			c.Partition([]int{0})
			// Further puts during the cut make the lost writes outnumber those that are stored after it.
			steadyPuts(c, timeout, func() {
				time.Sleep(timeout)
				c.Heal()
			})
			time.Sleep(2 * time.Second)
		})
		require.NotEmpty(c.T, puts.failures)
		require.Zero(c.T, refusedWrites(c))
	})
}

// The steady puts keep a fifth of a WAL buffer in flight, and need a thirtieth of the volumes' throughput.
func TestStallBesideIdleProxiesLeavesNoLastingLimit(t *testing.T) {
	configure := func(i int, o *kvstore.Options) { o.Proxy = i >= 3 }
	setup{nodes: 12, speed: equalVolumes(30e6), configure: configure}.run(t, 1, func(c *kvtest.Cluster) {
		var refusedAtFirst int
		puts := steadyPuts(c, 2*time.Second, func() {
			slowAllDisks(c, 1800*time.Millisecond)
			time.Sleep(time.Second)
			slowAllDisks(c, 50*time.Millisecond)
			time.Sleep(3 * time.Second)
			refusedAtFirst = refusedWrites(c)
			time.Sleep(3 * time.Second)
		})
		require.NotEmpty(c.T, puts.failures)
		require.Equal(c.T, refusedAtFirst, refusedWrites(c))
	})
}

// Each burst is three times as large as a WAL buffer, which is empty again before the next.
func TestRepeatedBurstsSetNoLimit(t *testing.T) {
	setup{speed: equalVolumes(1e9)}.run(t, 1, func(c *kvtest.Cluster) {
		for range 8 {
			overflowOnce(c)
			time.Sleep(600 * time.Millisecond)
		}
		require.Zero(c.T, refusedWrites(c))
	})
}

// A put takes over a quarter of its timeout even without a queue.
func TestLimitEndsSoonAfterSlowSyncsHavePassed(t *testing.T) {
	setup{speed: equalVolumes(1e9), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		var refusedAtFirst int
		slowAllDisks(c, 100*time.Millisecond)
		steadyPuts(c, 500*time.Millisecond, func() {
			time.Sleep(time.Second)
			slowAllDisks(c, 450*time.Millisecond)
			time.Sleep(3 * time.Second)
			slowAllDisks(c, 100*time.Millisecond)
			time.Sleep(8 * time.Second)
			refusedAtFirst = refusedWrites(c)
			time.Sleep(2 * time.Second)
		})
		require.Positive(c.T, refusedAtFirst)
		require.Equal(c.T, refusedAtFirst, refusedWrites(c))
	})
}

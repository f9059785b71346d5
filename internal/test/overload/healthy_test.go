//go:build system || invariants

package overload

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// These tests check that flow control leaves a cluster alone whose quorums keep up.

func TestShortBurstIsNotRefused(t *testing.T) {
	for _, kind := range writeKinds {
		t.Run(kind.name, func(t *testing.T) {
			setup{configure: kind.configure}.run(t, 1, func(c *kvtest.Cluster) {
				s := newService(c, kind, false)
				s.tries = 1
				perSecond := 2000
				if kind.isBulk {
					perSecond /= 3
				}
				require.NoError(c.T, s.offer(perSecond, 40*time.Millisecond).firstFailure())
				require.Zero(c.T, refusedWrites(c))
			})
		})
	}
}

// Writes at All fail beside the slow owner, so the coordinators do see an overload.
func TestOneSlowOwnerRefusesNothingAtQuorum(t *testing.T) {
	speed := func(i int) int64 { return []int64{1e9, 1e9, 2e5}[i] }
	setup{speed: speed}.run(t, 1, func(c *kvtest.Cluster) {
		atAll := func(i int) error {
			limited, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			_, err := node(c, i%2).Put(limited, fmt.Sprint("all/", i), value(i, valueBytes), kvstore.All)
			return err
		}
		s := newService(c, plainPut, false)
		s.tries = 1
		s.stores = s.stores[:2]
		var calls *tally
		beside(50*time.Millisecond, atAll, func() { calls = s.offer(100, 8*time.Second) })
		require.Positive(c.T, refusedWrites(c), "writes at All are refused")
		require.NoError(c.T, calls.firstFailure())
		require.Less(c.T, calls.percentile(99), 20*time.Millisecond)
	})
}

// The timeouts of impatient callers must not cost other callers their writes.
func TestSlowOrStalledDisksAreNoOverload(t *testing.T) {
	for name, slowFor := range map[string]struct{ sync, lasts time.Duration }{
		"stall":      {2 * time.Second, time.Second},
		"slow syncs": {300 * time.Millisecond, 6 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			setup{speed: equalVolumes(1e9)}.run(t, 1, func(c *kvtest.Cluster) {
				impatient := func(i int) error {
					limited, cancel := context.WithTimeout(ctx, 400*time.Millisecond)
					defer cancel()
					_, err := node(c, i).Put(limited, fmt.Sprint("impatient/", i), []byte("x"))
					return err
				}
				patient := func(i int) error {
					_, err := node(c, i).Put(ctx, fmt.Sprint("patient/", i), value(i, 2000))
					return err
				}
				var calls *tally
				failing := beside(50*time.Millisecond, impatient, func() {
					calls = beside(10*time.Millisecond, patient, func() {
						time.Sleep(time.Second)
						slowAllDisks(c, slowFor.sync)
						time.Sleep(slowFor.lasts)
						slowAllDisks(c, 0)
						time.Sleep(3 * time.Second)
					})
				})
				require.NotEmpty(c.T, failing.failures)
				require.NoError(c.T, calls.firstFailure())
			})
		})
	}
}

func slowAllDisks(c *kvtest.Cluster, extraSyncDelay time.Duration) {
	for i := range c.Nodes() {
		c.SlowDisk(i, extraSyncDelay)
	}
}

// Each batch is larger than its share of a WAL buffer, so waiting for another would cost a round trip.
func TestDistanceDelaysNoBatch(t *testing.T) {
	const oneWay = 40 * time.Millisecond
	for name, test := range map[string]struct {
		place   func(i int, o *kvstore.Options)
		level   kvstore.Consistency
		longest time.Duration
	}{
		"zones":        {func(i int, o *kvstore.Options) { o.Zone = fmt.Sprint("z", i) }, kvstore.Quorum, 3 * oneWay},
		"data centres": {func(i int, o *kvstore.Options) { o.DataCenter = fmt.Sprint("dc", i) }, kvstore.LocalQuorum, oneWay / 2},
	} {
		t.Run(name, func(t *testing.T) {
			distance := func(from, to int) time.Duration {
				if from == to {
					return 0
				}
				return oneWay
			}
			setup{speed: equalVolumes(1e9), distance: distance, configure: test.place}.run(t, 1, func(c *kvtest.Cluster) {
				r := load{workers: 3, batches: 12, keysPerBatch: 32, coordinators: 1, level: test.level}.run(c)
				require.NoError(c.T, r.batches.firstFailure())
				require.Less(c.T, r.batches.percentile(100), test.longest)
			})
		})
	}
}

// A Redis pipeline is a batch whose sender waits for it before the next.
func TestPipelinesAreAsFastAsSingleWrites(t *testing.T) {
	setup{speed: equalVolumes(1e9)}.run(t, 1, func(c *kvtest.Cluster) {
		r := load{workers: 6, batches: 120, keysPerBatch: 4, coordinators: 1}.run(c)
		require.NoError(c.T, r.batches.firstFailure())
		require.LessOrEqual(c.T, r.batches.percentile(50), r.small.percentile(100)+time.Millisecond)
	})
}

// One spike overflows the WAL buffers. The calls after it are far below the capacity.
func TestIdleProxiesLowerNoLimit(t *testing.T) {
	configure := func(i int, o *kvstore.Options) { o.Proxy = i >= 3 }
	setup{nodes: 12, speed: equalVolumes(30e6), configure: configure}.run(t, 1, func(c *kvtest.Cluster) {
		slowAllDisks(c, 20*time.Millisecond)
		s := newService(c, plainPut, false)
		s.tries = 1
		s.stores = s.stores[:1]
		var spike tally
		together(400, func(int) { spike.measure(s.call) })
		require.NotEmpty(c.T, spike.failures)
		calls := beside(7*time.Millisecond, func(int) error { return s.call() }, func() { time.Sleep(2 * time.Second) })
		require.GreaterOrEqual(c.T, calls.percentServed(), 98)
	})
}

// Each large value alone exceeds the limit that follows an overflow.
func TestLargeValuesCauseNoRefusalOfSmallWrites(t *testing.T) {
	setup{speed: equalVolumes(10e6)}.run(t, 1, func(c *kvtest.Cluster) {
		small := beside(20*time.Millisecond, smallPut(c, 0), func() {
			together(6, func(w int) {
				for i := range 60 {
					if plainPut.write(ctx, node(c, w), fmt.Sprint("large/", w, "/", i), value(60*w+i, 256<<10)) != nil {
						time.Sleep(50 * time.Millisecond)
					}
				}
			})
		})
		require.Positive(c.T, refusedWrites(c), "large values are refused")
		// Small writes also fail at owners whose buffers are full, which no limit of the coordinator causes.
		unsent := 0
		for _, err := range small.failures {
			if strings.Contains(err.Error(), "was not sent") {
				unsent++
			}
		}
		c.T.Logf("small writes: %d served, %d failed, %d of those unsent", small.served(), len(small.failures), unsent)
		require.Less(c.T, unsent, small.served()/10)
	})
}

// The stall sets a limit. Afterwards each batch waits for two syncs, which take over half of its time.
func TestLimitAfterAStallDoesNotLowerItself(t *testing.T) {
	setup{speed: equalVolumes(1e9), memory: 512 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		slowAllDisks(c, 130*time.Millisecond)
		apply := func(i int) error {
			return applyWithin(500*time.Millisecond, node(c, 0), fmt.Sprint(i%40), 12, kvstore.Quorum)
		}
		batches := beside(15*time.Millisecond, apply, func() {
			time.Sleep(time.Second)
			slowAllDisks(c, 700*time.Millisecond)
			time.Sleep(time.Second)
			slowAllDisks(c, 130*time.Millisecond)
			time.Sleep(10 * time.Second)
		})
		require.Greater(c.T, batches.percentServed(), 60)
	})
}

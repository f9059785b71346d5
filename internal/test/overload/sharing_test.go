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

// These tests check how a load and other calls share the owners.

// withinASecond returns a call that gives the inner one a timeout.
func withinASecond(call func(ctx context.Context, i int) error) func(int) error {
	return func(i int) error {
		limited, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		return call(limited, i)
	}
}

func hurriedPut(c *kvtest.Cluster) func(int) error {
	return withinASecond(func(ctx context.Context, i int) error {
		return plainPut.write(ctx, node(c, 0), fmt.Sprint("session/", i), []byte("x"))
	})
}

// loadFor runs workers that each apply one batch after another through the first node.
func loadFor(c *kvtest.Cluster, d time.Duration, workers, keysPerBatch int) *tally {
	var batches tally
	began := time.Now()
	together(workers, func(w int) {
		for i := 0; time.Since(began) < d; i++ {
			batches.measure(func() error {
				return applyWithin(10*time.Second, node(c, 0), fmt.Sprint(w, "/", i), keysPerBatch, kvstore.Quorum)
			})
		}
	})
	return &batches
}

// A few megabytes already take this volume over a second, because it also stores flushes and compactions.
func TestFewPutsTimeOutBesideALastingLoadOnASlowVolume(t *testing.T) {
	setup{speed: equalVolumes(5e6), memory: 128 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		var batches *tally
		puts := beside(50*time.Millisecond, hurriedPut(c), func() { batches = loadFor(c, 40*time.Second, 16, 24) })
		require.NoError(c.T, batches.firstFailure())
		require.GreaterOrEqual(c.T, puts.percentServed(), 90)
	})
}

func TestLoadGivesWayToPutsWithShortTimeouts(t *testing.T) {
	setup{speed: equalVolumes(10e6), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		put := func(i int) error {
			limited, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
			defer cancel()
			return plainPut.write(limited, node(c, 0), fmt.Sprint("session/", i), []byte("x"))
		}
		var batches *tally
		puts := beside(20*time.Millisecond, put, func() { batches = loadFor(c, 12*time.Second, 16, 24) })
		require.NoError(c.T, batches.firstFailure())
		require.GreaterOrEqual(c.T, puts.percentServed(), 75)
	})
}

func TestReadsRecoverBesideALoadThatFillsTheLinks(t *testing.T) {
	link := func(from, to int) kvtest.Link {
		return kvtest.Link{Name: fmt.Sprint(from, "-", to), BytesPerSecond: 2e6}
	}
	setup{speed: equalVolumes(1e9), memory: 256 << 20, link: link}.run(t, 1, func(c *kvtest.Cluster) {
		require.NoError(c.T, plainPut.write(ctx, node(c, 1), "session", []byte("x")))
		get := withinASecond(func(ctx context.Context, _ int) error {
			_, err := node(c, 0).Get(ctx, "session")
			return err
		})
		var batches *tally
		gets := beside(50*time.Millisecond, get, func() { batches = loadFor(c, time.Minute, 32, 24) })
		require.NoError(c.T, batches.firstFailure())
		require.GreaterOrEqual(c.T, gets.percentServed(), 75)
	})
}

// The burst takes the volumes over a second, and so would a put behind it.
func TestPatientBurstFailsNoPut(t *testing.T) {
	setup{speed: equalVolumes(10e6), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		var batches tally
		puts := beside(20*time.Millisecond, hurriedPut(c), func() {
			time.Sleep(time.Second)
			together(150, func(i int) {
				batches.measure(func() error { return applyWithin(10*time.Second, node(c, 0), fmt.Sprint(i), 10, kvstore.Quorum) })
			})
		})
		require.NoError(c.T, batches.firstFailure())
		require.NoError(c.T, puts.firstFailure())
	})
}

// The stall makes puts time out behind the load. Afterwards syncs are so slow that a small window would hold the load back.
func TestLoadGivesWayOnlyBrieflyAfterAStall(t *testing.T) {
	setup{speed: equalVolumes(1e9), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		beside(50*time.Millisecond, hurriedPut(c), func() {
			time.Sleep(time.Second)
			loadFor(c, time.Millisecond, 1, 10)
			slowAllDisks(c, 1500*time.Millisecond)
			loadFor(c, time.Second, 32, 10)
			slowAllDisks(c, 100*time.Millisecond)
		})
		require.Greater(c.T, loadFor(c, 8*time.Second, 32, 10).served(), 700)
	})
}

// The puts alone fill the part of the buffers that batches may use.
func TestLargePutsDoNotStarveBatches(t *testing.T) {
	setup{speed: equalVolumes(1e9), memory: 256 << 20, distance: equalDistances(25 * time.Millisecond)}.run(t, 1, func(c *kvtest.Cluster) {
		apply := func(i int) error { return applyWithin(2*time.Second, node(c, 0), fmt.Sprint(i), 3, kvstore.Quorum) }
		batches := beside(20*time.Millisecond, apply, func() {
			together(64, func(w int) {
				for range 15 {
					require.NoError(c.T, plainPut.write(ctx, node(c, 0), fmt.Sprint("large/", w), value(w, 250_000)))
				}
			})
		})
		require.Less(c.T, batches.percentile(90), 200*time.Millisecond)
	})
}

// The burst alone would occupy the volumes for longer than the puts can wait.
func TestBurstWithShortTimeoutsFailsNoPutOnASlowVolume(t *testing.T) {
	setup{speed: equalVolumes(20e6), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		puts := steadyPuts(c, 400*time.Millisecond, func() {
			time.Sleep(time.Second)
			var batches tally
			together(150, func(i int) {
				batches.measure(func() error { return applyWithin(time.Second, node(c, 0), fmt.Sprint(i), 10, kvstore.Quorum) })
			})
			require.GreaterOrEqual(c.T, batches.percentServed(), 75)
		})
		require.NoError(c.T, puts.firstFailure())
	})
}

func TestRarePutsFailNoBurstUnderSlowSyncs(t *testing.T) {
	setup{nodes: 1, speed: equalVolumes(1e9), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		slowAllDisks(c, 100*time.Millisecond)
		var batches tally
		beside(time.Second, hurriedPut(c), func() {
			time.Sleep(2 * time.Second)
			together(200, func(i int) {
				batches.measure(func() error { return applyWithin(1200*time.Millisecond, node(c, 0), fmt.Sprint(i), 8, kvstore.Quorum) })
			})
		})
		require.NoError(c.T, batches.firstFailure())
	})
}

// The node still remembers the latency of its quick syncs.
func TestPutsFailNoBurstAfterSyncsHaveBecomeSlow(t *testing.T) {
	setup{nodes: 1, speed: equalVolumes(1e9), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		var batches tally
		beside(50*time.Millisecond, hurriedPut(c), func() {
			time.Sleep(time.Second)
			slowAllDisks(c, 150*time.Millisecond)
			time.Sleep(2 * time.Second)
			together(180, func(i int) {
				batches.measure(func() error { return applyWithin(time.Second, node(c, 0), fmt.Sprint(i), 8, kvstore.Quorum) })
			})
		})
		require.NoError(c.T, batches.firstFailure())
	})
}

// The puts alone overflow the buffers, so some batches must fail.
func TestMostBatchesAreServedWhileLargePutsOverflow(t *testing.T) {
	configure := func(_ int, o *kvstore.Options) { o.MaxRequest = 10 * time.Second }
	setup{speed: equalVolumes(25e6), memory: 64 << 20, configure: configure}.run(t, 1, func(c *kvtest.Cluster) {
		apply := func(i int) error { return applyWithin(10*time.Second, node(c, 0), fmt.Sprint(i), 3, kvstore.Quorum) }
		began := time.Now()
		batches := beside(25*time.Millisecond, apply, func() {
			together(7, func(w int) {
				for time.Since(began) < 10*time.Second {
					if plainPut.write(ctx, node(c, 0), fmt.Sprint("large/", w), value(w, 1e6)) != nil {
						time.Sleep(100 * time.Millisecond)
					}
				}
			})
		})
		require.GreaterOrEqual(c.T, batches.percentServed(), 55)
	})
}

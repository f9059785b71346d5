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

// These tests check for which owners a batch waits, and in which order batches are sent.

// applyWithin writes one batch of new keys.
func applyWithin(timeout time.Duration, db *kvstore.DB, name string, keys int, level kvstore.Consistency) error {
	var b kvstore.Batch
	for k := range keys {
		b.Put(fmt.Sprint(name, "/", k), value(k, valueBytes))
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return db.Apply(limited, &b, level)
}

// steadyBatches sends 80 kB through node 0 every 50 ms, for four seconds.
func steadyBatches(c *kvtest.Cluster, level kvstore.Consistency) *tally {
	apply := func(i int) error { return applyWithin(2*time.Second, node(c, 0), fmt.Sprint("steady/", i), 10, level) }
	return beside(50*time.Millisecond, apply, func() { time.Sleep(4 * time.Second) })
}

func TestBatchWaitsForNoOwnerThatItsLevelCanSpare(t *testing.T) {
	inCentres := func(centres ...string) func(int, *kvstore.Options) {
		return func(i int, o *kvstore.Options) { o.DataCenter = centres[i] }
	}
	inZones := func(i int, o *kvstore.Options) { o.Zone = fmt.Sprint("z", i%3) }
	for name, test := range map[string]struct {
		nodes int
		place func(int, *kvstore.Options)
		level kvstore.Consistency
		sick  []int
	}{
		"quorum":              {3, nil, kvstore.Quorum, []int{2}},
		"one of two":          {2, nil, kvstore.One, []int{1}},
		"one of three":        {3, nil, kvstore.One, []int{1, 2}},
		"two local owners":    {3, inCentres("a", "a", "b"), kvstore.Quorum, []int{1}},
		"one of two local":    {3, inCentres("a", "a", "b"), kvstore.LocalOne, []int{1}},
		"a zone of two nodes": {6, inZones, kvstore.Quorum, []int{2, 5}},
	} {
		t.Run(name, func(t *testing.T) {
			setup{nodes: test.nodes, speed: equalVolumes(1e9), configure: test.place}.run(t, 1, func(c *kvtest.Cluster) {
				for _, i := range test.sick {
					c.SlowDisk(i, 3*time.Second)
					defer c.SlowDisk(i, 0)
				}
				batches := steadyBatches(c, test.level)
				require.NoError(c.T, batches.firstFailure())
				require.Less(c.T, batches.percentile(100), 20*time.Millisecond)
			})
		})
	}
}

func TestLoadAtAllBesideAHungOwnerDelaysNoBatchAtQuorum(t *testing.T) {
	setup{speed: equalVolumes(1e9)}.run(t, 1, func(c *kvtest.Cluster) {
		c.FailDisk(2, kvtest.DiskHung)
		defer c.FailDisk(2, kvtest.DiskHealthy)
		atAll := func(i int) error {
			return applyWithin(2*time.Second, node(c, 0), fmt.Sprint("all/", i), 4, kvstore.All)
		}
		var batches *tally
		beside(20*time.Millisecond, atAll, func() { batches = steadyBatches(c, kvstore.Quorum) })
		require.NoError(c.T, batches.firstFailure())
		require.Less(c.T, batches.percentile(100), 20*time.Millisecond)
	})
}

func TestLoadStarvesNoOtherBatch(t *testing.T) {
	for name, test := range map[string]struct {
		keys    int
		level   kvstore.Consistency
		percent int64
	}{
		"large":                    {80, kvstore.Quorum, 100},
		"at all":                   {16, kvstore.All, 100},
		"at all, one slower owner": {16, kvstore.All, 70},
	} {
		t.Run(name, func(t *testing.T) {
			s := withSlowReplica(3, test.percent)
			s.configure = func(_ int, o *kvstore.Options) { o.MaxRequest = 10 * time.Second }
			s.run(t, 1, func(c *kvtest.Cluster) {
				var others tally
				together(2, func(i int) {
					if i == 0 {
						r := load{workers: 30, batches: 1200, keysPerBatch: 4, coordinators: 1}.run(c)
						require.NoError(c.T, r.batches.firstFailure())
						return
					}
					for n := range 6 {
						time.Sleep(300 * time.Millisecond)
						others.measure(func() error { return applyWithin(10*time.Second, node(c, 0), fmt.Sprint(n), test.keys, test.level) })
					}
				})
				require.NoError(c.T, others.firstFailure())
				require.Less(c.T, others.percentile(100), 4*time.Second)
			})
		})
	}
}

func TestLoadFailsNoCallerAtAnyLevel(t *testing.T) {
	ownCentre := func(i int, o *kvstore.Options) { o.DataCenter = fmt.Sprint("dc", i) }
	far := func(from, to int) time.Duration {
		if from == to {
			return 0
		}
		return 20 * time.Millisecond
	}
	for name, test := range map[string]struct {
		setup
		level kvstore.Consistency
	}{
		"one":           {withSlowReplica(3, 70), kvstore.One},
		"three centres": {setup{speed: equalVolumes(8e6), distance: far, configure: ownCentre}, kvstore.Quorum},
	} {
		t.Run(name, func(t *testing.T) {
			test.run(t, 1, func(c *kvtest.Cluster) {
				var r loadResult
				atQuorum := beside(20*time.Millisecond, smallPut(c, kvstore.Quorum), func() {
					r = load{workers: 20, batches: 100, keysPerBatch: 16, coordinators: 1, level: test.level}.run(c)
				})
				c.T.Log(r)
				require.NoError(c.T, r.batches.firstFailure())
				require.NoError(c.T, atQuorum.firstFailure())
			})
		})
	}
}

// The nodes' first writes wait for a sync of their clocks, so each node learns late of the others' batches.
func TestBurstThroughAllNodesOverflowsNoBuffer(t *testing.T) {
	configure := func(_ int, o *kvstore.Options) { o.MaxRequest = 10 * time.Second }
	setup{speed: equalVolumes(1e9), configure: configure}.run(t, 1, func(c *kvtest.Cluster) {
		slowAllDisks(c, 30*time.Millisecond)
		var batches tally
		together(60, func(i int) {
			batches.measure(func() error { return applyWithin(10*time.Second, node(c, i), fmt.Sprint(i), 8, kvstore.Quorum) })
		})
		require.NoError(c.T, batches.firstFailure())
	})
}

// The last batches take up to 200 ms, and one sync more if the goroutines run in another order.
func TestBurstBesideOtherWritesIsNotRefused(t *testing.T) {
	setup{speed: equalVolumes(1e9), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		slowAllDisks(c, 30*time.Millisecond)
		var batches tally
		steadyPuts(c, time.Second, func() {
			time.Sleep(time.Second)
			together(160, func(i int) {
				batches.measure(func() error { return applyWithin(230*time.Millisecond, node(c, 0), fmt.Sprint(i), 8, kvstore.Quorum) })
			})
		})
		require.NoError(c.T, batches.firstFailure())
	})
}

// The batches are three times as large as a WAL buffer, and have the time to wait for the windows.
func TestPatientBurstOverflowsNoDistantOwner(t *testing.T) {
	distance := equalDistances(20 * time.Millisecond)
	setup{speed: equalVolumes(1e9), memory: 128 << 20, distance: distance}.run(t, 1, func(c *kvtest.Cluster) {
		c.SlowDisk(1, 50*time.Millisecond)
		c.SlowDisk(2, 50*time.Millisecond)
		var batches tally
		together(96, func(i int) {
			batches.measure(func() error { return applyWithin(10*time.Second, node(c, 0), fmt.Sprint(i), 32, kvstore.Quorum) })
		})
		require.NoError(c.T, batches.firstFailure())
	})
}

// The batches that are on their way would fill a WAL buffer twice.
func TestSmallBuffersRefuseNoSteadyBatchesToDistantOwners(t *testing.T) {
	distance := equalDistances(100 * time.Millisecond)
	setup{speed: equalVolumes(1e9), distance: distance}.run(t, 1, func(c *kvtest.Cluster) {
		apply := func(i int) error {
			return applyWithin(10*time.Second, node(c, 0), fmt.Sprint(i%10), 12, kvstore.Quorum)
		}
		batches := beside(8*time.Millisecond, apply, func() { time.Sleep(12 * time.Second) })
		require.GreaterOrEqual(c.T, batches.percentServed(), 98)
	})
}

// The workers' batches would fill a WAL buffer twice, but are mostly on their way.
func TestShortImportToDistantOwnersStartsAtItsRate(t *testing.T) {
	distance := equalDistances(50 * time.Millisecond)
	setup{speed: equalVolumes(1e9), memory: 32 << 20, distance: distance}.run(t, 1, func(c *kvtest.Cluster) {
		r := load{workers: 48, batches: 480, keysPerBatch: 12, coordinators: 1}.run(c)
		c.T.Log(r)
		require.Less(c.T, r.took, 1600*time.Millisecond)
	})
}

// The stall overflows the WAL buffers, which hold less than the batches that are on their way.
func TestStallDoesNotThrottleBatchesToDistantOwnersForLong(t *testing.T) {
	distance := equalDistances(50 * time.Millisecond)
	setup{speed: equalVolumes(1e9), memory: 32 << 20, distance: distance}.run(t, 1, func(c *kvtest.Cluster) {
		apply := func(i int) error {
			return applyWithin(2*time.Second, node(c, 0), fmt.Sprint(i%100), 12, kvstore.Quorum)
		}
		batches := beside(5*time.Millisecond, apply, func() {
			time.Sleep(2 * time.Second)
			slowAllDisks(c, 500*time.Millisecond)
			time.Sleep(100 * time.Millisecond)
			slowAllDisks(c, 0)
			time.Sleep(6 * time.Second)
		})
		require.Greater(c.T, batches.percentServed(), 90)
	})
}

// The client splits each batch among the nodes, so each part has other owners that it could skip.
func TestBurstThroughAClientIsStoredByEqualOwners(t *testing.T) {
	setup{nodes: 7, speed: equalVolumes(40e6), memory: 64 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		client := c.Client(nil)
		time.Sleep(2 * time.Second)
		var batches tally
		together(300, func(i int) {
			var b kvstore.Batch
			for k := i * 20; k < (i+1)*20; k++ {
				b.Put(fmt.Sprint(k), value(k, 3000))
			}
			batches.measure(func() error { return client.Apply(ctx, &b) })
		})
		require.GreaterOrEqual(c.T, batches.percentServed(), 95)
	})
}

// Batches that overtake each other are superseded, and then repeat their writes one by one.
func TestBurstOnRepeatedKeysIsStored(t *testing.T) {
	setup{speed: equalVolumes(1e9), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		slowAllDisks(c, 10*time.Millisecond)
		var batches tally
		together(1000, func(i int) {
			var b kvstore.Batch
			for k := i * 10; k < (i+1)*10; k++ {
				b.Put(fmt.Sprint(k%1000), value(k, 4000))
			}
			batches.measure(func() error { return node(c, i).Apply(ctx, &b) })
		})
		require.GreaterOrEqual(c.T, batches.percentServed(), 98)
	})
}

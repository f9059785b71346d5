//go:build system || invariants

package overload

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/kvtest"
)

// withSlowReplica returns a setup in which one volume has the given percentage of the others' speed.
func withSlowReplica(nodes int, percent int64) setup {
	speed := func(i int) int64 {
		if i == 2 {
			return 8e6 * percent / 100
		}
		return 8e6
	}
	return setup{nodes: nodes, speed: speed}
}

// forEachSlowReplica runs a load at the given level beside replicas of several speeds, and checks that no call fails.
func forEachSlowReplica(t *testing.T, level kvstore.Consistency, workersPerNode int,
	check func(c *kvtest.Cluster, l load, r loadResult, percent int64),
) {
	for _, nodes := range effort.ChooseByLevel([]int{3}, []int{3, 9}, []int{3, 9}) {
		for _, percent := range []int64{100, 70} {
			t.Run(fmt.Sprintf("%dnodes-%dpercent", nodes, percent), func(t *testing.T) {
				withSlowReplica(nodes, percent).run(t, 1, func(c *kvtest.Cluster) {
					batches := nodes * effort.ChooseByLevel(50, 100, 200)
					l := load{workers: workersPerNode * nodes, batches: batches, keysPerBatch: 16, coordinators: nodes, level: level}
					r := l.run(c)
					c.T.Log(r)
					require.NoError(c.T, r.batches.firstFailure())
					require.NoError(c.T, r.small.firstFailure())
					require.Less(c.T, r.small.percentile(90), 450*time.Millisecond)
					check(c, l, r, percent)
				})
			})
		}
	}
}

func TestLoadAtAllFollowsItsSlowestReplica(t *testing.T) {
	forEachSlowReplica(t, kvstore.All, 5, func(c *kvtest.Cluster, _ load, r loadResult, _ int64) { require.Zero(c.T, r.missed) })
}

func TestSlowerReplicaCatchesUpAfterALoadAtQuorum(t *testing.T) {
	// These workers saturate the volumes, but their batches together fit into one WAL buffer. With more, a second
	// buffer can overflow while the slower replica's is full, which fails a call.
	const workersPerNode = 2
	forEachSlowReplica(t, kvstore.Quorum, workersPerNode, func(c *kvtest.Cluster, l load, r loadResult, percent int64) {
		require.Less(c.T, r.small.percentile(99), 450*time.Millisecond)
		if percent == 100 {
			// Even an equal replica is the slower one while only it compacts, so it can miss a few batches.
			require.Less(c.T, r.missed, l.batches*l.keysPerBatch/20)
		} else {
			require.NotZero(c.T, r.missed, "the slower replica has nothing to catch up on")
		}
		require.Eventually(c.T, func() bool { return node(c, 2).Health(ctx) == nil }, 30*time.Second, time.Second)
		for k := l.keysPerBatch; k < (l.batches+1)*l.keysPerBatch; k += l.keysPerBatch {
			_, err := node(c, 2).Get(ctx, fmt.Sprint("doc/", k), kvstore.One)
			require.NoError(c.T, err)
		}
	})
}

// The buffers hold over half a second of the volumes' throughput, and a flush takes as long.
func TestLoadDelaysOtherCallersLittleBesideLargeBuffers(t *testing.T) {
	setup{speed: equalVolumes(32e6), writesBack: true, memory: 128 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		r := load{workers: 16, batches: effort.ChooseByLevel(120, 120, 300), keysPerBatch: 64, coordinators: 3}.run(c)
		c.T.Log(r)
		require.NoError(c.T, r.batches.firstFailure())
		require.Less(c.T, r.small.percentile(90), 500*time.Millisecond)
	})
}

// The workers' batches would fill the buffers, which hold most of a second of the volumes' throughput.
func TestLoadWithManyWorkersDelaysOtherCallersLittle(t *testing.T) {
	setup{speed: equalVolumes(20e6), memory: 256 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		r := load{workers: 48, batches: 200, keysPerBatch: 48, coordinators: 1}.run(c)
		c.T.Log(r)
		require.NoError(c.T, r.batches.firstFailure())
		require.NoError(c.T, r.small.firstFailure())
		require.Less(c.T, r.small.percentile(90), 600*time.Millisecond)
	})
}

func TestOtherCallersDoNotSlowALoadThatMeetsNoQueue(t *testing.T) {
	distant := equalDistances(50 * time.Millisecond)
	l := load{workers: 32, batches: 256, keysPerBatch: 48, coordinators: 1}
	setup{speed: equalVolumes(1e9), memory: 1023 << 20, distance: distant}.run(t, 1, func(c *kvtest.Cluster) {
		require.Less(c.T, l.run(c).took, 2*time.Second, "distant owners")
	})
	setup{speed: equalVolumes(1e9), memory: 1023 << 20}.run(t, 1, func(c *kvtest.Cluster) {
		slowAllDisks(c, 50*time.Millisecond)
		require.Less(c.T, l.run(c).took, 2500*time.Millisecond, "slow syncs")
	})
}

// The workers' batches need longer than a timeout, so not all of them can succeed at their first attempt.
func TestLoadWithTooManyWorkersFailsNoOtherCaller(t *testing.T) {
	setup{}.run(t, 1, func(c *kvtest.Cluster) {
		r := load{workers: 100, batches: 140, keysPerBatch: 16, coordinators: 3}.run(c)
		require.NotEmpty(c.T, r.batches.failures)
		for _, err := range r.batches.failures {
			require.ErrorIs(c.T, err, kvstore.ErrOverloaded)
			require.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err))
		}
		require.NoError(c.T, r.small.firstFailure())
		require.Zero(c.T, r.missed)
		require.Contains(c.T, overloadAdvice(c), "is short at n")
	})
}

func TestLoadLeavesAMuchSlowerReplicaBehind(t *testing.T) {
	l := load{workers: 15, batches: 200, keysPerBatch: 16, coordinators: 2}
	var usual time.Duration
	withSlowReplica(3, 100).run(t, 1, func(c *kvtest.Cluster) { usual = l.run(c).took })
	withSlowReplica(3, 15).run(t, 1, func(c *kvtest.Cluster) {
		r := l.run(c)
		c.T.Log(usual, r)
		require.NoError(c.T, r.batches.firstFailure())
		require.Less(c.T, r.took, 2*usual)
	})
}

// The coordinators store hints for the missing owner, which compete with the load for their WAL buffers.
func TestLoadBesideAStoppedReplicaFailsNoOtherCaller(t *testing.T) {
	setup{speed: equalVolumes(8e6)}.run(t, 1, func(c *kvtest.Cluster) {
		c.Stop(2)
		r := load{workers: 8, batches: 60, keysPerBatch: 16, coordinators: 2}.run(c)
		require.NoError(c.T, r.batches.firstFailure())
		require.NoError(c.T, r.small.firstFailure())
	})
}

func TestHungReplicaHoldsALoadUpOnce(t *testing.T) {
	setup{speed: equalVolumes(1e9)}.run(t, 1, func(c *kvtest.Cluster) {
		c.SlowDisk(2, 5*time.Second)
		var batches tally
		l := load{keysPerBatch: 8}
		small := beside(20*time.Millisecond, smallPut(c, 0), func() {
			for n := range 80 {
				l.applyUntilStored(node(c, 0), n, &batches)
				time.Sleep(150 * time.Millisecond)
			}
		})
		c.SlowDisk(2, 0)
		require.NoError(c.T, batches.firstFailure())
		require.Less(c.T, batches.percentile(100), 3*time.Second)
		require.Less(c.T, batches.took[len(batches.took)-2], 20*time.Millisecond, "only the slowest batch has waited")
		require.Less(c.T, small.percentile(100), 20*time.Millisecond, "single writes never wait")
	})
}

// The batch at All awaits the hung owner for its whole timeout, so the coordinator never sees idle quorums.
func TestHungReplicaIsLeftBehindBesideABatchAtAll(t *testing.T) {
	setup{speed: equalVolumes(1e9)}.run(t, 1, func(c *kvtest.Cluster) {
		c.FailDisk(2, kvtest.DiskHung)
		atAll := func(int) error {
			limited, cancel := context.WithTimeout(ctx, 8*time.Second)
			defer cancel()
			var b kvstore.Batch
			b.Put("a", value(0, 10_000))
			b.Put("b", value(1, 10_000))
			return node(c, 0).Apply(limited, &b, kvstore.All)
		}
		var batches tally
		beside(3*time.Second, atAll, func() {
			for n := range 20 {
				load{keysPerBatch: 16}.applyUntilStored(node(c, 0), n, &batches)
			}
		})
		c.FailDisk(2, kvtest.DiskHealthy)
		require.NoError(c.T, batches.firstFailure())
		require.Less(c.T, batches.percentile(100), 3*time.Second)
		require.Less(c.T, batches.percentile(90), 20*time.Millisecond)
	})
}

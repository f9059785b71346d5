//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// receiverRate is the rate at which members receive data in withSlowReceivers.
const receiverRate = 2000

// withSlowReceivers runs scene on a cluster in which a move takes minutes.
func withSlowReceivers(t *testing.T, o kvtest.Options, configure func(int, *kvstore.Options), scene func(c *kvtest.Cluster)) {
	effort.SkipInQuickRun(t)
	o.Stall = 3 * time.Minute
	o.Configure = func(i int, o *kvstore.Options) {
		o.Partitions = 64
		o.MoveBytesPerSecond = receiverRate
		configure(i, o)
	}
	kvtest.Run(t, 1, &o, func(c *kvtest.Cluster) {
		c.Settle()
		random := rand.NewChaCha8([32]byte{})
		value := make([]byte, 4000)
		for i := range 300 {
			random.Read(value)
			_, err := c.Node(0).DB().Put(ctx, fmt.Sprint("bulk", i), value, kvstore.All)
			require.NoError(c.T, err)
		}
		scene(c)
	})
}

// orderRemoval has the cluster agree to remove the member, and does not wait for its data to move.
func orderRemoval(c *kvtest.Cluster, id string) {
	for _, err := range c.Node(0).DB().Change(ctx, kvstore.Change{Remove: []string{id}}) {
		require.NoError(c.T, err)
		break
	}
}

// beginReplacement kills and removes n1, and returns the ID of the move that restores its replicas.
func beginReplacement(c *kvtest.Cluster) uint64 {
	c.Retire(1)
	time.Sleep(20 * time.Second)
	orderRemoval(c, "n1")
	awaitCopying(c, 0)
	return moveID(c)
}

func moveID(c *kvtest.Cluster) uint64 { return probe.Store(c.Node(0).DB()).Place().MoveID() }

func awaitReplacement(c *kvtest.Cluster, limit time.Duration) {
	sim.WaitUntil(c, limit, "the replacement", func() bool { return c.Node(0).DB().Ring().Index("n1") < 0 })
}

func TestSimAReplacementOutlastsADiskError(t *testing.T) {
	for _, tt := range []struct {
		name             string
		owners, receiver int
		lasts            time.Duration
	}{
		{"briefly at an owner", 0, 3, 0},
		{"for long at an owner", 0, 3, 2 * time.Minute},
		{"briefly at a standby", 5, 5, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var isBroken, hasFailed atomic.Bool
			configure := func(i int, o *kvstore.Options) {
				o.Owners = tt.owners
				o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
					if i == tt.receiver && isBroken.Load() && op.Kind.Syncs() && strings.HasSuffix(op.Name, ".log") {
						hasFailed.Store(true)
						return &vfs.SyncError{Err: syscall.EIO}
					}
					return nil
				})
			}
			withSlowReceivers(t, kvtest.Options{Nodes: 5, Spares: 1}, configure, func(c *kvtest.Cluster) {
				if tt.owners > 0 {
					c.Restart(5)
					sim.AwaitStableMembership(c)
				}
				move := beginReplacement(c)
				if tt.owners == 0 {
					c.Restart(5)
					time.Sleep(5 * time.Second)
				}

				isBroken.Store(true)
				sim.WaitUntil(c, time.Minute, "a failed sync", hasFailed.Load)
				time.Sleep(tt.lasts)
				awaitWaiting(c, 0, "its disk fails; if that lasts, remove it")
				isBroken.Store(false)

				sim.WaitUntil(c, 20*time.Minute, "the end of the move", func() bool { return moveID(c) != move })
				ring := c.Node(0).DB().Ring()
				if i := ring.Index("n1"); i >= 0 {
					require.Zero(c.T, ring.Nodes()[i].Weight, "the move was cancelled")
				}
				mustChange(c, 0, kvstore.Change{})
			})
		})
	}
}

func TestSimAdviceForABrokenReceiverOutlastsAnEpoch(t *testing.T) {
	withSlowReceivers(t, kvtest.Options{Nodes: 5, Spares: 1}, func(int, *kvstore.Options) {}, func(c *kvtest.Cluster) {
		beginReplacement(c)
		c.FailDisk(3, kvtest.DiskReadOnly)
		awaitWaiting(c, 0, "its disk fails")
		c.Restart(5)
		time.Sleep(10 * time.Second)
		require.Contains(c.T, statusAt(c, 0).Change.Waiting, "n3: its disk fails; if that lasts, remove it")

		c.FailDisk(3, kvtest.DiskHealthy)
		c.Crash(3)
		c.Restart(3)
		mustChange(c, 0, kvstore.Change{})
	})
}

func TestSimARefusedRemovalKeepsTheReplacement(t *testing.T) {
	withSlowReceivers(t, kvtest.Options{Nodes: 5}, func(int, *kvstore.Options) {}, func(c *kvtest.Cluster) {
		move := beginReplacement(c)
		c.FailDisk(3, kvtest.DiskReadOnly)
		awaitWaiting(c, 0, "its disk fails")

		err := c.Node(0).DB().Remove(ctx, "n3")
		require.Equal(c.T, move, moveID(c), "the copies were discarded")
		require.ErrorContains(c.T, err, "the disk of n3 fails")

		c.FailDisk(3, kvtest.DiskHealthy)
		c.Crash(3)
		c.Restart(3)
		mustChange(c, 0, kvstore.Change{})
	})
}

func TestSimASlowReceiverLeavesAReplacement(t *testing.T) {
	configure := func(i int, o *kvstore.Options) {
		o.MoveBytesPerSecond = 0
		if i == 3 {
			o.MoveBytesPerSecond = 500
		}
	}
	withSlowReceivers(t, kvtest.Options{Nodes: 5}, configure, func(c *kvtest.Cluster) {
		beginReplacement(c)
		orderRemoval(c, "n3")
		awaitReplacement(c, time.Minute)
		mustChange(c, 0, kvstore.Change{})
		c.Retire(3)
	})
}

func TestSimProgressOutlastsAnOutageOfTheReceiver(t *testing.T) {
	withSlowReceivers(t, kvtest.Options{Nodes: 3, Spares: 1}, func(int, *kvstore.Options) {}, func(c *kvtest.Cluster) {
		c.Restart(3)
		awaitCopying(c, 0)
		time.Sleep(2 * time.Minute)
		before := statusAt(c, 0).Change
		require.False(c.T, before.Stale)

		c.Partition([]int{0, 1, 2}, []int{3})
		time.Sleep(5 * time.Minute)
		during := statusAt(c, 0).Change
		require.True(c.T, during.Stale)
		require.GreaterOrEqual(c.T, during.Partitions, before.Partitions)
		require.GreaterOrEqual(c.T, during.Bytes, before.Bytes)
		require.Zero(c.T, during.Left)
		require.Contains(c.T, during.String(), "as last reported")

		c.Heal()
		time.Sleep(45 * time.Second)
		after := statusAt(c, 0).Change
		require.False(c.T, after.Stale)
		require.InEpsilon(c.T, receiverRate, after.Rate, 0.3)
		began := time.Now()
		mustChange(c, 0, kvstore.Change{})
		require.InEpsilon(c.T, time.Since(began), after.Left, 0.5)
	})
}

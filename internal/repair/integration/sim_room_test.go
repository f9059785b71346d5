//go:build system || invariants

package integration_test

import (
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// putRandom puts values of 10 kB that do not compress under the keys of a name.
func putRandom(c *kvtest.Cluster, name string, from, to int) {
	random, value := rand.NewChaCha8([32]byte{byte(from), byte(to)}), make([]byte, 10_000)
	for i := from; i < to; i++ {
		random.Read(value)
		_, err := c.Node(0).DB().Put(ctx, fmt.Sprint(name, i), value)
		require.NoError(c.T, err)
	}
}

// runFull has something else take the rest of a node's volume, and waits until the node refuses values.
func runFull(c *kvtest.Cluster, node int) {
	sim.Flush(c, node)
	disk := c.Node(node).Disk()
	for range 3 { // A node at rest gives back what its log has grown by.
		disk.SetCapacity(disk.Used())
		time.Sleep(15 * time.Second)
	}
	require.True(c.T, sim.Status(c, node).Members[node].RefusesWrites)
}

// TestSimFullNodeGetsDeletes has a full node miss deletes among new values and overwrites. It gets the
// deletes, which make room for the rest.
func TestSimFullNodeGetsDeletes(t *testing.T) {
	for name, hintBytes := range map[string]int64{"hints": 0, "marks": 1} {
		t.Run(name, func(t *testing.T) {
			set := func(_ int, o *kvstore.Options) { o.HintBytes = hintBytes }
			sim.Run(t, 1, &kvtest.Options{Configure: set}, func(c *kvtest.Cluster) {
				c.Settle()
				putRandom(c, "old", 0, 600)
				runFull(c, 2)
				c.Partition([]int{0, 1})
				putRandom(c, "old", 0, 100)
				for i := 100; i < 600; i++ {
					require.NoError(c.T, c.Node(0).DB().Delete(ctx, fmt.Sprint("old", i)))
				}
				putRandom(c, "new", 0, 100)
				time.Sleep(time.Minute)
				c.Heal()
				time.Sleep(2 * time.Minute)
				sim.AwaitConvergence(c, 3*time.Minute)
				time.Sleep(30 * time.Second)
				require.NoError(c.T, c.Node(2).DB().Health(ctx))
			})
		})
	}
}

// TestSimRepairTellsOfFullNode repairs with a node that takes the deletes of a batch and not its values.
// That must not pass for success.
func TestSimRepairTellsOfFullNode(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		putRandom(c, "old", 0, 100)
		runFull(c, 2)
		c.Partition([]int{0, 1})
		putRandom(c, "new", 0, 1)
		require.NoError(c.T, c.Node(0).DB().Delete(ctx, "old0"))
		time.Sleep(3 * time.Second)
		c.Heal()
		var failure error
		for _, err := range c.Node(0).DB().Repair(ctx, kvstore.RepairWith("n2")) {
			if err != nil {
				failure = err
			}
		}
		require.ErrorIs(c.T, failure, kvstore.ErrNoSpace)
	})
}

// TestSimFullNodesStayHealthy fills one volume after the other. A full node is not healthy while the others
// can take its calls. When most are full they all are, whatever they have missed.
func TestSimFullNodesStayHealthy(t *testing.T) {
	for name, hintBytes := range map[string]int64{"hints": 0, "marks": 1} {
		t.Run(name, func(t *testing.T) {
			set := func(_ int, o *kvstore.Options) { o.HintBytes = hintBytes }
			sim.Run(t, 1, &kvtest.Options{Configure: set}, func(c *kvtest.Cluster) {
				c.Settle()
				putRandom(c, "old", 0, 100)
				runFull(c, 2)
				require.ErrorContains(c.T, c.Node(2).DB().Health(ctx), "takes no writes")
				putRandom(c, "new", 0, 20)
				for _, node := range []int{1, 0} {
					runFull(c, node)
					for i := range 3 {
						require.NoError(c.T, c.Node(i).DB().Health(ctx), "node %d", i)
					}
				}
			})
		})
	}
}

// TestSimCatchUpBesideFullNode has a node miss writes that a full one lacks too. It becomes healthy although
// it cannot pass them on.
func TestSimCatchUpBesideFullNode(t *testing.T) {
	marks := func(_ int, o *kvstore.Options) { o.HintBytes = 1 }
	sim.Run(t, 1, &kvtest.Options{Configure: marks}, func(c *kvtest.Cluster) {
		c.Settle()
		putRandom(c, "old", 0, 100)
		runFull(c, 2)
		putRandom(c, "new", 0, 100)
		c.Crash(1)
		for i := range 50 {
			require.NoError(c.T, c.Node(0).DB().Delete(ctx, fmt.Sprint("absent", i)))
		}
		time.Sleep(10 * time.Second)
		c.Restart(1)
		time.Sleep(2 * time.Minute)
		require.NoError(c.T, c.Node(1).DB().Health(ctx))
	})
}

// TestSimFullNodeShowsWhatItLacks lets rounds pass, which make hints too old. Nor may hints fill the other volumes.
func TestSimFullNodeShowsWhatItLacks(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		putRandom(c, "old", 0, 100)
		runFull(c, 2)
		putRandom(c, "new", 0, 20)
		time.Sleep(time.Second)
		require.Zero(c.T, c.Node(0).DB().Metrics().HintsKept)
		time.Sleep(2 * time.Minute)
		require.NotZero(c.T, sim.Status(c, 0).Members[2].Lacking)
		c.Node(2).Disk().SetCapacity(1 << 30)
		time.Sleep(time.Minute)
		require.Zero(c.T, sim.Status(c, 0).Members[2].Lacking)
	})
}

// TestSimStatusTellsOfVolumeWithoutInodes has a volume refuse new files beside free bytes.
func TestSimStatusTellsOfVolumeWithoutInodes(t *testing.T) {
	var noInodes atomic.Bool
	set := func(_ int, o *kvstore.Options) {
		o.MemoryBytes = 2 << 20
		o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && noInodes.Load() {
				return vfs.ErrNoSpace
			}
			return nil
		})
	}
	sim.Run(t, 1, &kvtest.Options{Nodes: 1, Configure: set}, func(c *kvtest.Cluster) {
		c.Settle()
		noInodes.Store(true)
		var err error
		for i := 0; err == nil && i < 1000; i++ {
			_, err = c.Node(0).DB().Put(ctx, fmt.Sprint(i), make([]byte, 10_000))
		}
		require.ErrorIs(c.T, err, kvstore.ErrNoSpace)
		require.Contains(c.T, sim.Status(c, 0).Advice, "inodes")
		noInodes.Store(false)
		time.Sleep(15 * time.Second)
		require.Empty(c.T, sim.Status(c, 0).Advice)
	})
}

// TestSimStatusTellsOfReplacementThatIsTooSmall loses a disk, and gives the node a volume on which its data does not fit.
func TestSimStatusTellsOfReplacementThatIsTooSmall(t *testing.T) {
	sim.Run(t, 1, nil, func(c *kvtest.Cluster) {
		c.Settle()
		putRandom(c, "old", 0, 300)
		time.Sleep(sim.TwoRounds)
		c.Crash(2)
		c.LoseDisk(2)
		c.Node(2).Disk().SetCapacity(5 << 19)
		c.Restart(2)
		time.Sleep(40 * time.Second)
		require.Contains(c.T, sim.Status(c, 0).Advice, "n2 takes no writes; make space")
		c.Node(2).Disk().SetCapacity(1 << 30)
		time.Sleep(30 * time.Second)
		require.Zero(c.T, sim.Status(c, 0).Members[2].Lacking)
	})
}

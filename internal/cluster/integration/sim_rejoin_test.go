//go:build system || invariants

package integration_test

import (
	"errors"
	"fmt"
	"io/fs"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/transport"
)

func rejoining(o *kvstore.Options) { o.Rejoin = true }

func noFormer(c *kvtest.Cluster, node int) {
	c.T.Helper()
	_, err := c.Node(node).Disk().Stat("/node/former")
	require.ErrorIs(c.T, err, fs.ErrNotExist)
}

// TestSimRejoin: a node that is no member any more joins again with its directory, and brings
// nothing of it back. Here it is the first node, which has no seeds.
func TestSimRejoin(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, how := range []string{"left", "removed", "removed, and nobody is there", "replaced"} {
		t.Run(how, func(t *testing.T) {
			configured(t, kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
				sim.AwaitStableMembership(c)
				for k := range 20 {
					sim.PutTestValue(c, 1, fmt.Sprint("key", k), k)
				}
				set[0] = rejoining
				c.Stop(0)
				c.Restart(0)
				c.Settle()
				noFormer(c, 0)
				switch how {
				case "left":
					require.NoError(c.T, c.Node(0).DB().Leave(ctx))
					time.Sleep(20 * time.Second)
					require.NotErrorIs(c.T, refusal(c, 0), kvstore.ErrReopen)
					c.Stop(0)
					set[0] = nil
					c.Restart(0)
					require.ErrorContains(c.T, refusal(c, 0), "Options.Rejoin")
					c.Stop(0)
					noFormer(c, 0)
				case "replaced":
					c.Crash(0)
					old := c.Node(0).Disk().CrashSynced()
					set[0] = seeded("n1:1")
					sim.RestartWithEmptyDisk(c, 0)
					c.Settle()
					sim.AwaitDataRecovered(c, time.Minute)
					c.Crash(0)
					c.PutDisk(0, old)
				default:
					c.Crash(0)
					require.NoError(c.T, c.Node(1).DB().Remove(ctx, "n0"))
				}
				for k := range 10 {
					require.NoError(c.T, c.Node(1).Delete(ctx, fmt.Sprint("key", k)))
				}
				time.Sleep(sim.TwoRounds)
				set[0] = func(o *kvstore.Options) { o.Seeds, o.Rejoin = nil, true }
				if how == "removed, and nobody is there" {
					c.Partition([]int{0})
					c.Restart(0)
					time.Sleep(5 * time.Second)
					c.Heal()
					require.ErrorIs(c.T, sim.TryAwaitReady(c, 0), kvstore.ErrReopen)
					c.Stop(0)
				}
				c.Restart(0)
				require.NoError(c.T, sim.TryAwaitReady(c, 0))
				sim.AwaitStableMembership(c)
				sim.AwaitDataRecovered(c, time.Minute)
				for k := range 20 {
					_, err := c.Node(0).DB().Get(ctx, fmt.Sprint("key", k), kvstore.All)
					require.Equal(c.T, k < 10, errors.Is(err, kvstore.ErrNotFound), "%d: %v", k, err)
					require.Equal(c.T, k >= 10, err == nil)
				}
				require.NoError(c.T, kvstore.Restore("/saved", []string{"/node/former"}, &kvstore.RestoreOptions{FS: c.Node(0).Disk(), AllowPartial: true}))
			})
		})
	}
}

// What a replaced owner has set aside may be the only copy of some writes. It outlasts the node's restarts as a standby.
func TestSimStandbyKeepsWhatItSetAside(t *testing.T) {
	names := []string{"oak", "elm", "ash", "fir"}
	options := &kvtest.Options{Spares: 1, Stall: time.Minute, Configure: func(i int, o *kvstore.Options) {
		o.NodeID = names[i]
		o.Owners = 3
		o.Persistent = true
		o.ReplaceAfter = time.Minute
	}}
	kvtest.Run(t, 1, options, func(c *kvtest.Cluster) {
		restartAndCheck := func(restoredDir string) {
			c.Restart(2)
			if errors.Is(c.Node(2).DB().Ready(ctx), kvstore.ErrReopen) {
				c.Stop(2)
				c.Restart(2)
			}
			c.Settle()
			disk := c.Node(2).Disk()
			require.NoError(c.T, kvstore.Restore(restoredDir, []string{"/node/former"}, &kvstore.RestoreOptions{FS: disk, AllowPartial: true}))
			restored, err := kvstore.Open(restoredDir, &kvstore.Options{FS: disk})
			require.NoError(c.T, err)
			_, err = restored.Get(ctx, "key")
			require.NoError(c.T, errors.Join(err, restored.Close()), restoredDir)
			_, err = disk.Stat("/node/former.discard")
			require.ErrorIs(c.T, err, fs.ErrNotExist)
		}
		c.Settle()
		_, err := c.Node(0).DB().Put(ctx, "key", []byte("v"), kvstore.All)
		require.NoError(c.T, err)
		c.Restart(3)
		c.Settle()
		c.Crash(2)
		time.Sleep(2 * time.Minute)
		restartAndCheck("/after-replacement")

		require.NoError(c.T, c.Node(2).DB().Shutdown(ctx))
		c.Stop(2)
		time.Sleep(5 * time.Second)
		restartAndCheck("/after-shutdown")

		c.Crash(2)
		time.Sleep(10 * time.Minute)
		restartAndCheck("/after-crash")
	})
}

// TestSimRejoinBounded: however often a node rejoins, one old directory is kept, with its cold tables.
func TestSimRejoinBounded(t *testing.T) {
	configured(t, kvtest.Options{Nodes: 2}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
		sim.AwaitStableMembership(c)
		set[1] = func(o *kvstore.Options) { o.Rejoin, o.ColdDir, o.ColdAfter = true, "/cold", time.Second }
		c.Stop(1)
		require.NoError(c.T, vfs.MakeDir(c.Node(1).Disk(), "/cold/of-another-node"))
		c.Restart(1)
		for round := range 3 {
			sim.AwaitStableMembership(c)
			c.Settle()
			sim.PutTestValue(c, 0, "k", round)
			require.NoError(c.T, probe.Compact(c.Node(1).DB()))
			sim.WaitUntil(c, 3*time.Minute, "a cold table", func() bool { return c.Node(1).DB().Metrics().Engine.ColdTables > 0 })
			cold, err := c.Node(1).Disk().List("/cold")
			require.NoError(c.T, err)
			require.Len(c.T, cold, 2+min(round, 1))
			require.NoError(c.T, c.Node(1).DB().Leave(ctx))
			c.Stop(1)
			c.Restart(1)
		}
		names, err := c.Node(1).Disk().List("/node/former")
		require.NoError(c.T, err)
		require.Equal(c.T, []string{"cold", "data", "identity"}, names)
	})
}

// TestSimRejoinCrash: the power fails at any step of setting a directory aside. The next start has
// the old name and no data, and forms no cluster.
func TestSimRejoinCrash(t *testing.T) {
	effort.SkipInQuickRun(t)
	configured(t, kvtest.Options{Nodes: 2}, func(c *kvtest.Cluster, set map[int]func(*kvstore.Options)) {
		set[1] = rejoining
		for round := range 2 { // the second has an older one to remove
			if round > 0 {
				c.Restart(1)
			}
			sim.AwaitStableMembership(c)
			sim.PutTestValue(c, 0, "k", round)
			require.NoError(c.T, c.Node(1).DB().Leave(ctx))
			c.Stop(1)
		}
		open := func(fsys vfs.FS) (*kvstore.DB, error) {
			return kvstore.Open("/node", &kvstore.Options{FS: fsys, Rejoin: true, Listen: "n1:1", Transport: transport.NewNetwork(nil).Transport("n1"), MemoryBytes: 1 << 20})
		}
		for step, done := int64(0), false; !done; step++ {
			disk := c.Node(1).Disk().CrashSynced()
			var changes atomic.Int64
			db, err := open(vfs.Faulty(disk, func(op vfs.Op) error {
				if op.Kind.Changes() && changes.Add(1) > step {
					return errors.New("the power is off")
				}
				return nil
			}))
			done = changes.Load() <= step
			if disk = disk.Crash(uint64(step)); err == nil {
				_ = db.Close()
			}
			db, err = open(disk)
			require.NoError(c.T, err, "step %d", step)
			s, err := db.Status(ctx)
			require.NoError(c.T, errors.Join(err, db.Close()))
			require.Equal(c.T, "n1", s.NodeID, "step %d", step)
			require.Empty(c.T, s.Members, "step %d", step)
			_, err = disk.Stat("/node/former/data/manifest")
			require.NoError(c.T, err, "step %d", step)
		}
	})
}

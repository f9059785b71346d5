//go:build system || invariants

package upgrade

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/base/older"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// versions says which nodes of a simulation start as if they were of version 0.2.0.
type versions map[int]bool

func allOld(nodes int) versions {
	old := versions{}
	for i := range nodes {
		old[i] = true
	}
	return old
}

func (old versions) configure(i int, o *kvstore.Options) {
	if o.Partitions = 64; old[i] {
		older.BeforeFormat3(o)
	}
}

// upgrade restarts nodes with the present version.
func (old versions) upgrade(c *kvtest.Cluster, nodes ...int) {
	for _, i := range nodes {
		old[i] = false
		c.Stop(i)
		c.Restart(i)
		c.Settle()
	}
}

func statusOf(c *kvtest.Cluster, i int) kvstore.Status {
	c.T.Helper()
	s, err := c.Node(i).DB().Status(c.T.Context())
	require.NoError(c.T, err)
	return s
}

// directoryFormat reads the version in the header of a directory's manifest.
func directoryFormat(t testing.TB, disk vfs.FS, dir string) int {
	f, err := disk.Open(store.DataDir(dir) + "/manifest")
	require.NoError(t, err)
	defer f.Close()
	var version [1]byte
	_, err = f.ReadAt(version[:], 8)
	require.NoError(t, err)
	return int(version[0])
}

// checkFormat wants these nodes to know a format, and their directories to have it.
func checkFormat(c *kvtest.Cluster, format int, nodes ...int) {
	c.T.Helper()
	for _, i := range nodes {
		await(c, fmt.Sprint("format ", format, " at node ", i), func() bool { return statusOf(c, i).Format >= format })
		require.Equal(c.T, format, statusOf(c, i).Format)
		require.Equal(c.T, format, directoryFormat(c.T, c.Node(i).Disk(), "/node"), "directory of node %d", i)
	}
}

func putKey(c *kvtest.Cluster, i int, key string) {
	c.T.Helper()
	_, err := c.Node(i).Put(c.T.Context(), key, []byte(key))
	require.NoError(c.T, err)
}

func checkKey(c *kvtest.Cluster, i int, key string) {
	c.T.Helper()
	it, err := c.Node(i).Get(c.T.Context(), key)
	require.NoError(c.T, err)
	require.Equal(c.T, key, string(it.Value))
}

// A new cluster has format 4 at once, forms without a move, and keeps the format when it grows.
func TestNewClusterHasNewestFormat(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Spares: 1, Configure: versions{}.configure}, func(c *kvtest.Cluster) {
		c.Settle()
		checkFormat(c, 4, 0, 1, 2)
		formed := statusOf(c, 0)
		require.LessOrEqual(c.T, formed.Epoch, uint64(3), "one epoch for each node")
		require.NotContains(c.T, formed.String(), "format")
		require.NoError(c.T, c.Node(1).DB().Upgrade(c.T.Context()))
		require.Equal(c.T, formed.Epoch, statusOf(c, 1).Epoch)

		putKey(c, 0, "before")
		c.Restart(3)
		c.Settle()
		await(c, "the end of the move", func() bool { return statusOf(c, 3).Change == nil })
		checkFormat(c, 4, 0, 1, 2, 3)
		checkKey(c, 3, "before")
	})
}

// Founders that vote begin with format 4 only if all of them read it.
func TestFormatOfFounders(t *testing.T) {
	for _, old := range []versions{{}, {0: true}, {2: true}} {
		kvtest.Run(t, 1, &kvtest.Options{Stopped: true, Configure: func(i int, o *kvstore.Options) {
			old.configure(i, o)
			o.Expect, o.Seeds = 3, []string{"n0:1", "n1:1", "n2:1"}
		}}, func(c *kvtest.Cluster) {
			for i := range 3 {
				c.Restart(i)
			}
			c.Settle()
			checkFormat(c, 4-3*len(old), 0, 1, 2)
		})
	}
}

// Neither the upgrade of all members nor anything that 0.2.0 had begins format 3. The command does.
func TestUpgradeOnlyByCommand(t *testing.T) {
	old := allOld(3)
	kvtest.Run(t, 1, &kvtest.Options{Spares: 2, Configure: old.configure}, func(c *kvtest.Cluster) {
		t, ctx := c.T, c.T.Context()
		c.Settle()
		putKey(c, 0, "before")
		old.upgrade(c, 0)
		err := c.Node(0).DB().Upgrade(ctx)
		require.ErrorIs(t, err, kvstore.ErrNotReady)
		require.Regexp(t, fmt.Sprintf(`later than 0\.2\.0.*: %s, %s$`, c.Node(1).ID(), c.Node(2).ID()), err.Error())
		old.upgrade(c, 1, 2)
		_, err = c.Node(1).Update(ctx, "updated", func(kvstore.Item) ([]byte, error) { return []byte("updated"), nil })
		require.NoError(t, err)
		checkFormat(c, 1, 0, 1, 2)
		require.Contains(t, statusOf(c, 0).String(), "'kvctl upgrade'")

		c.Restart(3)
		c.Settle()
		await(c, "the end of the move", func() bool { return statusOf(c, 3).Change == nil })
		checkFormat(c, 2, 0, 1, 2, 3)

		require.NoError(t, c.Node(2).DB().Upgrade(ctx))
		checkFormat(c, 4, 0, 1, 2, 3)
		checkKey(c, 3, "before")
		checkKey(c, 0, "updated")

		old[4] = true
		c.Restart(4)
		err = c.Node(4).DB().Ready(ctx)
		require.ErrorIs(t, err, kvstore.ErrJoinRefused)
		require.ErrorContains(t, err, "upgrade this node")
	})
}

// One upgraded member may be down, and learns of the format later. Most may not.
func TestUpgradeWithMembersDown(t *testing.T) {
	old := allOld(3)
	kvtest.Run(t, 1, &kvtest.Options{Configure: old.configure}, func(c *kvtest.Cluster) {
		t, ctx := c.T, c.T.Context()
		c.Settle()
		old.upgrade(c, 0, 1, 2)
		c.Stop(1)
		c.Crash(2)
		await(c, "the loss of the quorum", func() bool { return statusOf(c, 0).Members[2].State == "dead" })
		err := c.Node(0).DB().Upgrade(ctx)
		require.ErrorIs(t, err, kvstore.ErrUnavailable)
		require.ErrorContains(t, err, c.Node(2).ID())
		checkFormat(c, 1, 0)

		c.Restart(1)
		c.Settle()
		require.NoError(t, c.Node(0).DB().Upgrade(ctx))
		putKey(c, 1, "meanwhile")
		c.Restart(2)
		c.Settle()
		checkFormat(c, 4, 0, 1, 2)
		checkKey(c, 2, "meanwhile")
	})
}

// A client's command begins the format in the middle of a move, which goes on to its end.
func TestUpgradeDuringMove(t *testing.T) {
	old := allOld(3)
	kvtest.Run(t, 1, &kvtest.Options{Spares: 1, Configure: func(i int, o *kvstore.Options) {
		old.configure(i, o)
		o.MoveBytesPerSecond, o.AdminToken = 200, "the administrator's token"
	}}, func(c *kvtest.Cluster) {
		c.Settle()
		old.upgrade(c, 0, 1, 2)
		for i := range 100 {
			putKey(c, 0, fmt.Sprint("key ", i))
		}
		c.Restart(3)
		c.Settle()
		require.NoError(c.T, c.Client(&client.Options{Token: "the administrator's token"}).Upgrade(c.T.Context()))
		require.NotNil(c.T, statusOf(c, 3).Change)
		await(c, "the end of the move", func() bool { return statusOf(c, 3).Change == nil })
		checkFormat(c, 4, 0, 1, 2, 3)
		for i := range 100 {
			checkKey(c, 3, fmt.Sprint("key ", i))
		}
	})
}

// Whenever a node loses power while the format begins, its directory has it before its epoch does.
func TestUpgradeCrash(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, nodes := range []int{1, 3} {
		for step := 1; step <= 12; step++ {
			old := allOld(nodes)
			kvtest.Run(t, uint64(step), &kvtest.Options{Nodes: nodes, Configure: old.configure}, func(c *kvtest.Cluster) {
				c.Settle()
				putKey(c, 0, "before")
				old.upgrade(c, slices.Sorted(maps.Keys(old))...)
				victim := step % nodes
				c.CrashAt(victim, step)
				_ = c.Node(0).DB().Upgrade(c.T.Context())
				if c.Node(victim).Runs() {
					c.Crash(victim)
				}
				raised := directoryFormat(c.T, c.Node(victim).Disk(), "/node")
				c.Partition([]int{victim}) // so that it tells what it had
				c.Restart(victim)
				require.LessOrEqual(c.T, statusOf(c, victim).Format, raised)
				c.Heal()
				c.Settle()
				require.NoError(c.T, c.Node(0).DB().Upgrade(c.T.Context()))
				checkFormat(c, 4, slices.Sorted(maps.Keys(old))...)
				checkKey(c, victim, "before")
			})
		}
	}
}

// Restore gives format 4 if a source has it, and otherwise leaves the way back open.
func TestRestoreKeepsFormat(t *testing.T) {
	ctx, disk := t.Context(), vfs.NewMem(1)
	options := &kvstore.Options{FS: disk, MemoryBytes: 8 << 20, Partitions: 16}
	older.BeforeFormat3(options)
	db, err := kvstore.Open("/node", options)
	require.NoError(t, err)
	defer db.Close()
	_, err = db.Put(ctx, "key", nil)
	require.NoError(t, err)
	require.NoError(t, db.Backup(ctx, "/before"))
	require.NoError(t, db.Upgrade(ctx))
	require.NoError(t, db.Backup(ctx, "/after"))

	for i, c := range []struct {
		from   []string
		format int
	}{{[]string{"/before"}, 1}, {[]string{"/after"}, 4}} {
		dir := fmt.Sprint("/restored", i)
		require.NoError(t, kvstore.Restore(dir, c.from, &kvstore.RestoreOptions{FS: disk}))
		require.Equal(t, c.format, directoryFormat(t, disk, dir))
		restored, err := kvstore.Open(dir, &kvstore.Options{FS: disk, MemoryBytes: 8 << 20})
		require.NoError(t, err)
		s, err := restored.Status(ctx)
		require.NoError(t, errors.Join(err, restored.Close()))
		require.Equal(t, c.format, s.Format)
	}
}

// A restored node stamps above what its source had stamped or promised, even where no record shows
// that any more and the clock was put back.
func TestRestoredStampsGrow(t *testing.T) {
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster) {
		t, ctx, disk := c.T, c.T.Context(), c.Node(0).Disk()
		token, err := c.Node(0).Put(ctx, "lock", nil, kvstore.IfAbsent, kvstore.TTL(time.Second))
		require.NoError(t, err)
		await(c, "the purge", func() bool {
			require.NoError(t, probe.Flush(c.Node(0).DB()))
			require.NoError(t, probe.Compact(c.Node(0).DB()))
			held, err := probe.LocalRecords(c.Node(0).DB())
			require.NoError(t, err)
			return len(held) == 0
		})
		c.Stop(0)
		require.NoError(t, kvstore.Restore("/restored", []string{"/node"}, &kvstore.RestoreOptions{FS: disk}))
		db, err := kvstore.Open("/restored", &kvstore.Options{FS: disk, MemoryBytes: 8 << 20, Clock: func() time.Time { return time.Now().Add(-time.Hour) }})
		require.NoError(t, err)
		defer db.Close()
		next, err := db.Put(ctx, "lock", nil, kvstore.IfAbsent)
		require.NoError(t, err)
		require.True(t, probe.WallTimeOfVersion(next).After(probe.WallTimeOfVersion(token)))
	})
}

// Calls that need format 3 are not applied while a member is old. Then the first ones begin it, all
// at once and through all nodes.
func TestFirstStrongCalls(t *testing.T) {
	for seed, nodes := range []int{1, 3, 3, 5} {
		old := allOld(nodes)
		kvtest.Run(t, uint64(seed), &kvtest.Options{Nodes: nodes, Configure: old.configure}, func(c *kvtest.Cluster) {
			claimAll := func(through int, check func(error)) {
				var callers sync.WaitGroup
				for i := range 60 {
					callers.Go(func() {
						_, err := c.Node(i%through).Put(c.T.Context(), fmt.Sprint(i), fmt.Append(nil, i), kvstore.IfAbsent)
						check(err)
					})
				}
				callers.Wait()
			}
			c.Settle()
			all := slices.Sorted(maps.Keys(old))
			if old.upgrade(c, all[:nodes-1]...); nodes > 1 {
				claimAll(nodes-1, func(err error) {
					assert.ErrorIs(c.T, err, kvstore.ErrNotReady)
					assert.ErrorContains(c.T, err, "these: "+c.Node(nodes-1).ID())
					assert.Equal(c.T, kvstore.NotApplied, kvstore.OutcomeOf(err))
				})
			}
			old.upgrade(c, nodes-1)
			checkFormat(c, 1, all...)
			claimAll(nodes, func(err error) { assert.NoError(c.T, err) })
			checkFormat(c, 3, all...)
			checkKey(c, 0, "59")
		})
	}
}

// Proxies vote until format 4 begins. That moves no data, and afterwards the owners need none of them.
func TestProxiesLoseTheirVotes(t *testing.T) {
	old := allOld(6)
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 6, Configure: func(i int, o *kvstore.Options) {
		old.configure(i, o)
		o.Proxy = i >= 3
	}}, func(c *kvtest.Cluster) {
		c.Settle()
		old.upgrade(c, 0, 1, 2, 3, 4, 5)
		db := c.Node(0).DB()
		_, err := db.Put(c.T.Context(), "key", []byte("key"), kvstore.IfAbsent)
		require.NoError(c.T, err)
		before := probe.Store(db).Place()
		require.Equal(c.T, 6, before.Voters())

		require.NoError(c.T, db.Upgrade(c.T.Context()))
		require.Nil(c.T, statusOf(c, 0).Change)
		for p := range before.Ring.Partitions() {
			require.Equal(c.T, before.Ring.Owners(p), db.Ring().Owners(p))
		}
		for i := 2; i < 6; i++ {
			c.Stop(i)
		}
		c.Restart(2)
		c.Ready()
		checkKey(c, 2, "key")
	})
}

// Owners changes nothing while a member is old. Then it begins format 4 by itself.
func TestOwnersAwaitsAllMembers(t *testing.T) {
	old := allOld(4)
	kvtest.Run(t, 1, &kvtest.Options{Nodes: 4, Configure: func(i int, o *kvstore.Options) {
		old.configure(i, o)
		if !old[i] {
			o.Owners, o.Persistent = 3, true
		}
	}}, func(c *kvtest.Cluster) {
		c.Settle()
		putKey(c, 0, "before")
		old.upgrade(c, 0, 1, 2)
		time.Sleep(time.Minute)
		checkFormat(c, 1, 0, 1, 2, 3)
		require.Contains(c.T, statusOf(c, 0).Advice, "not in force")
		require.NoError(c.T, c.Node(3).DB().Shutdown(c.T.Context()))
		old.upgrade(c, 3)
		await(c, "a standby", func() bool { return statusOf(c, 0).Members[3].Standby })
		checkFormat(c, 4, 0, 1, 2, 3)
		checkKey(c, 3, "before")
	})
}

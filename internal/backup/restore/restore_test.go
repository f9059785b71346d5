package restore_test

import (
	"errors"
	"fmt"
	"log/slog"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/lsm/vfs/vfstest"
)

// A shelf is a disk with sources for Restore under /from.
type shelf struct {
	c    *kvtest.Cluster
	disk *vfs.Mem
	n    int
}

func withShelf(t *testing.T, o *kvtest.Options, scenario func(c *kvtest.Cluster, s *shelf)) {
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		sim.AwaitMembers(c, len(c.Nodes()))
		c.Settle()
		scenario(c, &shelf{c: c, disk: vfs.NewMem(1)})
	})
}

// take copies a checkpoint of a node that runs, or the directory of one that does not.
func (s *shelf) take(node int) string {
	s.n++
	t, n, from, to := s.c.T, s.c.Node(node), "/node", fmt.Sprint("/from/", s.n)
	if n.Runs() {
		from = to
		require.NoError(t, n.DB().Checkpoint(ctx, from))
	}
	require.NoError(t, s.disk.MkdirAll(to+"/data"))
	names, err := n.Disk().List(from + "/data")
	require.NoError(t, err)
	for _, name := range names {
		f, err := s.disk.Create(path.Join(to, "data", name))
		require.NoError(t, err)
		_, err = f.WriteAt(sim.ReadFile(s.c, n.Disk(), path.Join(from, "data", name)), 0)
		require.NoError(t, err)
		require.NoError(t, errors.Join(f.Sync(), f.Close()))
	}
	return to
}

// try restores to /new on a copy of the disk, and sees that the sources are only read.
func (s *shelf) try(o kvstore.RestoreOptions, from ...string) (*vfs.Mem, error) {
	disk := s.disk.CrashSynced()
	o.FS = vfs.Faulty(disk, func(op vfs.Op) error {
		if _, err := disk.Stat(op.Name); op.Kind == vfs.OpLock && err == nil {
			return nil
		}
		if strings.HasPrefix(op.Name, "/from") && (op.Kind.Changes() || op.Kind == vfs.OpOpenReadWrite || op.Kind == vfs.OpLock) {
			s.c.T.Errorf("a source is changed: %v", op)
		}
		return nil
	})
	err := kvstore.Restore("/new", from, &o)
	require.Empty(s.c.T, disk.Handles())
	return disk.Strict(), err
}

// restore opens what the sources give.
func (s *shelf) restore(o kvstore.Options, from ...string) *kvstore.DB {
	disk, err := s.try(kvstore.RestoreOptions{}, from...)
	require.NoError(s.c.T, err)
	return s.open(disk, o)
}

// restorePartial is like restore, for sources that are refused without AllowPartial.
func (s *shelf) restorePartial(from ...string) *kvstore.DB {
	_, err := s.try(kvstore.RestoreOptions{}, from...)
	require.ErrorIs(s.c.T, err, kvstore.ErrDataLoss)
	disk, err := s.try(kvstore.RestoreOptions{AllowPartial: true}, from...)
	require.NoError(s.c.T, err)
	return s.open(disk, kvstore.Options{})
}

func (s *shelf) open(disk *vfs.Mem, o kvstore.Options) *kvstore.DB {
	o.FS, o.MemoryBytes = disk, 1<<20
	db := launch.Open(s.c.T, "/new", &o)
	launch.AwaitReady(s.c.T, db)
	return db
}

func scannedKeys(t testing.TB, db *kvstore.DB) (keys []string) {
	for it, err := range db.Scan(ctx) {
		require.NoError(t, err)
		keys = append(keys, it.Key)
	}
	return keys
}

// TestRestoreJoins: a checkpoint, a stopped and a crashed node each have writes of their
// own. The restored node has all, and writes above them with a clock that is behind.
func TestRestoreJoins(t *testing.T) {
	o := &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.Conflicts, o.Read = kvstore.KeepSiblings, kvstore.One }}
	withShelf(t, o, func(c *kvtest.Cluster, s *shelf) {
		_, err := c.Node(0).Put(ctx, "ttl", []byte("v"), kvstore.TTL(time.Hour), kvstore.All)
		require.NoError(c.T, err)
		ttl, err := c.Node(0).Get(ctx, "ttl")
		require.NoError(c.T, err)
		c.Partition([]int{0}, []int{1})
		time.Sleep(20 * time.Second)
		var last kvstore.Version
		for i, n := range c.Nodes() {
			require.NoError(c.T, n.Counter("count").Add(ctx, 1<<i, kvstore.One))
			last, err = n.Put(ctx, "cart", fmt.Append(nil, i), kvstore.One)
			require.NoError(c.T, err)
		}
		c.Stop(1)
		c.Crash(2)
		behind := func() time.Time { return time.Now().Add(-time.Hour) }
		db := s.restore(kvstore.Options{Conflicts: kvstore.KeepSiblings, Clock: behind}, s.take(0), s.take(1), s.take(2))
		v, err := db.Put(ctx, "new", nil)
		require.NoError(c.T, err)
		require.False(c.T, probe.WallTimeOfVersion(v).Before(probe.WallTimeOfVersion(last)))
		items, err := db.GetMany(ctx, []string{"cart", "ttl"})
		require.NoError(c.T, err)
		require.ElementsMatch(c.T, []string{"0", "1", "2"}, sim.SiblingValues(items[0]))
		require.Equal(c.T, ttl.Expires, items[1].Expires)
		require.NoError(c.T, db.Counter("count").Add(ctx, 8))
		require.EqualValues(c.T, 15, sim.ReadCounter(c.T, db.Counter("count")))
	})
}

// TestRestorePurged: neither an old record nor an old hint brings a purged key back, and
// an owner that lost a table deletes nothing by lacking it.
func TestRestorePurged(t *testing.T) {
	withShelf(t, nil, func(c *kvtest.Cluster, s *shelf) {
		sim.PutTestValue(c, 0, "kept", 1)
		sim.PutTestValue(c, 0, "gone", 1)
		c.Stop(2)
		sim.PutTestValue(c, 0, "hinted", 1)
		time.Sleep(15 * time.Second)
		old := s.take(0)
		c.Restart(2)
		c.Settle()
		require.NoError(c.T, c.Node(0).Delete(ctx, "gone"))
		require.NoError(c.T, c.Node(0).Delete(ctx, "hinted"))
		time.Sleep(sim.TwoRounds)
		require.Zero(c.T, sim.CompactAndCountTombstones(c))
		require.Equal(c.T, []string{"kept"}, scannedKeys(c.T, s.restore(kvstore.Options{}, old, s.take(1))))

		// The node ends between the loss and forgetting its horizon.
		c.Stop(1)
		lossy := s.take(1)
		require.NoError(c.T, probe.LoseKeyOnStoppedNode(lossy, &kvstore.Options{FS: s.disk}, "kept"))
		require.Equal(c.T, []string{"kept"}, scannedKeys(c.T, s.restorePartial(old, lossy)))
		_, err := s.try(kvstore.RestoreOptions{}, lossy)
		require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
	})
}

// TestRestoreHintsAndParts: a write that is only a sloppy-quorum hint is restored. Partitions
// without an owner need AllowPartial; a copy from before a join does not stand in for one.
func TestRestoreHintsAndParts(t *testing.T) {
	o := &kvtest.Options{Stopped: true, Configure: func(_ int, o *kvstore.Options) { o.N, o.SloppyQuorum = 2, true }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		s := &shelf{c: c, disk: vfs.NewMem(1)}
		c.Restart(0)
		early := s.take(0)
		c.Restart(1)
		c.Restart(2)
		sim.AwaitMembers(c, 3)
		c.Settle()
		owners := sim.OwnersOf(c, "key")
		c.Stop(owners[1])
		time.Sleep(20 * time.Second)
		_, err := c.Node(owners[0]).Put(ctx, "key", nil, kvstore.Sloppy)
		require.NoError(c.T, err)
		fallback := s.take(3 - owners[0] - owners[1])
		require.Equal(c.T, []string{"key"}, scannedKeys(c.T, s.restorePartial(fallback, s.take(owners[1]))))

		_, err = s.try(kvstore.RestoreOptions{}, early, fallback)
		require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
		var log strings.Builder
		disk, err := s.try(kvstore.RestoreOptions{AllowPartial: true, Logger: slog.New(slog.NewTextHandler(&log, nil))}, fallback)
		require.NoError(c.T, err)
		require.Regexp(c.T, `missing=2\d partitions=64`, log.String())
		db := launch.Open(c.T, "/new", &kvstore.Options{FS: disk})
		launch.AwaitReady(c.T, db)
		require.Equal(c.T, []string{"key"}, scannedKeys(c.T, db))
	})
}

// No other backup could add anything to that of a one-node cluster, even if a crash has lost unsynced writes.
func TestRestoreOfLoneNodeIsComplete(t *testing.T) {
	for name, configure := range map[string]func(int, *kvstore.Options){
		"default":    nil,
		"sloppy":     func(_ int, o *kvstore.Options) { o.SloppyQuorum = true },
		"async sync": func(_ int, o *kvstore.Options) { o.Sync = kvstore.SyncNever },
	} {
		t.Run(name, func(t *testing.T) {
			withShelf(t, &kvtest.Options{Nodes: 1, Configure: configure}, func(c *kvtest.Cluster, s *shelf) {
				sim.PutTestValue(c, 0, "key", 1)
				sources := []string{s.take(0)}
				c.Crash(0)
				sources = append(sources, s.take(0))
				c.Restart(0)
				sources = append(sources, s.take(0))
				for _, source := range sources {
					require.Equal(c.T, []string{"key"}, scannedKeys(c.T, s.restore(kvstore.Options{}, source)))
				}
			})
		})
	}
}

func TestRestoreRefusals(t *testing.T) {
	withShelf(t, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster, s *shelf) {
		refused := func(kind error, advice string, from ...string) {
			c.T.Helper()
			_, err := s.try(kvstore.RestoreOptions{AllowPartial: true}, from...)
			require.ErrorIs(c.T, err, kind, from)
			require.ErrorContains(c.T, err, advice)
		}
		sim.PutTestValue(c, 0, "key", 1)
		good, checkpoint := s.take(0), s.take(0)
		c.Stop(0)
		refused(kvstore.ErrInvalid, "at least one")
		refused(kvstore.ErrInvalid, "name a directory", good, "/from/nowhere")
		refused(kvstore.ErrInvalid, "only the newest", good, checkpoint)
		require.NoError(c.T, launch.Open(c.T, "/from/other", &kvstore.Options{FS: s.disk}).Close())
		require.NoError(c.T, s.disk.Remove("/from/other/data/lock"))
		refused(kvstore.ErrIncompatible, "different clusters", good, "/from/other")
		for _, dir := range []string{checkpoint, s.take(0)} {
			for _, table := range sim.TableFilePaths(c, 0) {
				name := path.Join(dir, "data", path.Base(table))
				require.NoError(c.T, s.disk.Corrupt(name, 40, 1))
				// TestPartialRestoreSkipsBadBlocks shows what AllowPartial does with a node's directory.
				_, err := s.try(kvstore.RestoreOptions{AllowPartial: dir == checkpoint}, dir)
				require.ErrorIs(c.T, err, kvstore.ErrCorrupt)
				require.ErrorContains(c.T, err, dir+" is damaged")
				require.NoError(c.T, s.disk.Corrupt(name, 40, 1))
			}
		}
		require.NoError(c.T, s.disk.MkdirAll("/new/mine"))
		refused(kvstore.ErrInvalid, "not empty", good)
	})
}

// TestRestoreInterrupted: after a power cut or a failure the directory has everything, or
// does not open with data and takes another Restore. With -kvtest.seeds every step is tried.
func TestRestoreInterrupted(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	withShelf(t, &kvtest.Options{Nodes: 1, Stall: 5 * time.Minute}, func(c *kvtest.Cluster, s *shelf) {
		sim.PutTestValue(c, 0, "in a table", 1)
		older := s.take(0)
		sim.PutTestValue(c, 0, "in the log", 1)
		c.Crash(0)
		from := []string{s.take(0)}
		restore := func(fsys vfs.FS) error { return kvstore.Restore("/new", from, &kvstore.RestoreOptions{FS: fsys}) }
		complete := func(disk *vfs.Mem) {
			db, err := kvstore.Open("/new", &kvstore.Options{FS: disk, MemoryBytes: 1 << 20})
			require.NoError(c.T, err)
			defer db.Close()
			launch.AwaitReady(c.T, db)
			require.Len(c.T, scannedKeys(c.T, db), 2)
		}
		var mu sync.Mutex
		var cuts []*vfs.Mem
		clean, disk := s.disk, s.disk.CrashSynced()
		require.NoError(c.T, restore(vfs.Faulty(disk, vfstest.CrashEach(disk, 1, func(op vfs.Op, cut *vfs.Mem) {
			mu.Lock()
			defer mu.Unlock()
			cuts = append(cuts, cut)
			if op.To == "/new/data" {
				s.disk = cut.CrashSynced()
			}
		}))))
		require.Len(c.T, scannedKeys(c.T, s.restore(kvstore.Options{}, older)), 1, "nothing of the first attempt stays")
		for i, cut := range cuts {
			if !sim.ShouldRunAllSeeds() && i%41 != 0 && i < len(cuts)-8 {
				continue
			}
			if _, err := cut.Stat("/new/restore.tmp"); err == nil {
				_, err = kvstore.Open("/new", &kvstore.Options{FS: cut})
				require.ErrorContains(c.T, err, "call it again")
			}
			if _, err := cut.Stat("/new/data"); err != nil {
				require.NoError(c.T, restore(cut))
			}
			complete(cut)

			disk, fault := clean.CrashSynced(), []error{vfs.ErrInjected, vfs.ErrNoSpace}[i%2]
			if restore(vfs.Faulty(disk, vfstest.Nth(i, vfs.Kind.Changes, func(vfs.Op) error { return fault }))) != nil {
				require.NoError(c.T, restore(disk))
			}
			require.Empty(c.T, disk.Handles())
			complete(disk.Strict())
		}
	})
}

// TestRestoreBesideCluster, on real files: a restored node with a member's name, and the
// running cluster as its seed, stays apart. Later one survivor is enough.
func TestRestoreBesideCluster(t *testing.T) {
	effort.SkipInQuickRun(t)
	dir := t.TempDir()
	in := func(name string) string { return filepath.Join(dir, name) }
	dbs, _ := three(t, dir)
	_, err := dbs[0].Put(ctx, "both", nil, kvstore.All)
	require.NoError(t, err)
	require.NoError(t, dbs[1].Backup(ctx, in("backup")))
	require.ErrorIs(t, kvstore.Restore(in("test"), []string{in("n0")}, nil), kvstore.ErrLocked)
	require.NoError(t, kvstore.Restore(in("test"), []string{in("backup")}, &kvstore.RestoreOptions{NodeID: "n1", AllowPartial: true}))
	db := launch.Open(t, in("test"), &kvstore.Options{NodeID: "n1", Listen: "127.0.0.1:0", Seeds: []string{launch.FirstMemberAddr(t, dbs[0])}, GossipInterval: 5 * time.Millisecond})
	launch.AwaitReady(t, db)
	require.NotEqual(t, probe.Store(dbs[0]).Place().Cluster, probe.Store(db).Place().Cluster)
	_, err = db.Put(ctx, "test", nil, kvstore.All)
	require.NoError(t, err)
	require.Never(t, func() bool {
		s, err := db.Status(ctx)
		return err != nil || !s.Ready || len(s.Members) != 1
	}, 100*time.Millisecond, 10*time.Millisecond)
	_, err = dbs[0].Put(ctx, "old", nil, kvstore.All)
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"both", "test"}, scannedKeys(t, db))

	require.NoError(t, dbs[0].Close())
	require.NoError(t, kvstore.Restore(in("new"), []string{in("n0"), in("backup")}, nil))
	require.ElementsMatch(t, []string{"both", "old"}, scannedKeys(t, launch.Open(t, in("new"), nil)))
}

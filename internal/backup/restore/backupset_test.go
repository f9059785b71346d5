package restore_test

import (
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// check judges some sources, and sees that nothing is written.
func (s *shelf) check(from ...string) (backup.Set, error) {
	set, err := backup.Check(from, &backup.Options{FS: vfs.Faulty(s.disk, func(op vfs.Op) error {
		if _, err := s.disk.Stat(op.Name); op.Kind == vfs.OpLock && err == nil {
			return nil
		}
		if op.Kind.Changes() || op.Kind == vfs.OpOpenReadWrite || op.Kind == vfs.OpLock {
			s.c.T.Errorf("a check writes: %v", op)
		}
		return nil
	})})
	require.Empty(s.c.T, s.disk.Handles())
	return set, err
}

// takeNoted is take of a running node, with the note. Without it a copy is as those of 0.2.0.
func (s *shelf) takeNoted(node int) string {
	dir := s.take(node)
	s.copyFile(s.c.Node(node).Disk(), s.disk, dir+"/backup.json", dir+"/backup.json")
	return dir
}

func (s *shelf) copyFile(from, to *vfs.Mem, name, newName string) {
	require.NoError(s.c.T, to.MkdirAll(path.Dir(newName)))
	f, err := to.Create(newName)
	require.NoError(s.c.T, err)
	_, err = f.WriteAt(sim.ReadFile(s.c, from, name), 0)
	require.NoError(s.c.T, err)
	require.NoError(s.c.T, f.Sync())
	require.NoError(s.c.T, f.Close())
}

// putBack replaces the data of a stopped node by a copy.
func (s *shelf) putBack(node int, dir string) {
	disk := s.c.Node(node).Disk()
	names, err := disk.List("/node/data")
	require.NoError(s.c.T, err)
	for _, name := range names {
		require.NoError(s.c.T, disk.Remove("/node/data/"+name))
	}
	names, err = s.disk.List(dir + "/data")
	require.NoError(s.c.T, err)
	for _, name := range names {
		s.copyFile(s.disk, disk, dir+"/data/"+name, "/node/data/"+name)
	}
}

// One owner of three that was away lacks acknowledged writes. Check and Restore say so, and say
// nothing of the kind when nothing can be missing.
func TestCheckMinorityOfOwners(t *testing.T) {
	withShelf(t, nil, func(c *kvtest.Cluster, s *shelf) {
		sim.PutTestValue(c, 0, "before", 1)
		c.Stop(2)
		sim.PutTestValue(c, 0, "after", 1)
		time.Sleep(time.Minute)
		began := time.Now()
		away, first, again, second := s.take(2), s.takeNoted(0), s.takeNoted(0), s.takeNoted(1)

		for _, from := range [][]string{{away}, {first, again}} {
			set, err := s.check(from...)
			require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
			require.ErrorContains(c.T, err, "64 of 64 partitions have only a minority")
			require.Zero(c.T, set.AsOf)
			_, err = s.try(kvstore.RestoreOptions{}, from...)
			require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
			require.ErrorContains(c.T, err, "RestoreOptions.AllowPartial")
		}
		warnings := func(from ...string) string {
			var log strings.Builder
			logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
			_, err := s.try(kvstore.RestoreOptions{AllowPartial: true, Logger: logger}, from...)
			require.NoError(c.T, err)
			return log.String()
		}
		require.Regexp(c.T, "acknowledged writes may be missing.*no backup of n0, n1", warnings(away))
		require.Empty(c.T, warnings(away, first, second))

		set, err := s.check(away, first, second)
		require.NoError(c.T, err)
		require.WithinRange(c.T, set.AsOf, began, time.Now(), "the two newest count")
		require.Equal(c.T, []any{"n2", true, "n0", false}, []any{set.Copies[0].NodeID, set.Copies[0].Estimated, set.Copies[1].NodeID, set.Copies[1].Estimated})
		set, err = s.check(away, first)
		require.NoError(c.T, err)
		require.WithinRange(c.T, set.AsOf, began.Add(-2*time.Minute), began.Add(-30*time.Second), "the older one counts")
	})
}

// Of all choices among the copies of five nodes, just those are whole that no write can have missed.
func TestCheckEveryChoiceOfCopies(t *testing.T) {
	withShelf(t, &kvtest.Options{Nodes: 5}, func(c *kvtest.Cluster, s *shelf) {
		var all []string
		for i := range c.Nodes() {
			all = append(all, s.takeNoted(i))
		}
		r := c.Node(0).DB().Ring()
		for chosen := 1; chosen < 1<<len(all); chosen++ {
			var from []string
			for i, dir := range all {
				if chosen>>i&1 == 1 {
					from = append(from, dir)
				}
			}
			// A write is lost if two of its three owners have it, and neither was copied.
			canLose := r.Select(func(p int) bool {
				return len(slices.DeleteFunc(slices.Clone(r.Owners(p)), func(i int32) bool { return chosen>>i&1 == 1 })) >= 2
			})
			_, err := s.check(from...)
			require.Equal(c.T, canLose.Len() > 0, err != nil, "%v: %v", from, err)
		}
	})
}

// A node that has lost its disk says what its copy lacks, and the copy counts for nothing. One of
// its lost directory still does.
func TestCheckEmptiedNode(t *testing.T) {
	withShelf(t, nil, func(c *kvtest.Cluster, s *shelf) {
		sim.PutTestValue(c, 0, "key", 1)
		former := s.takeNoted(2)
		c.Crash(2)
		c.LoseDisk(2)
		c.Restart(2)
		for c.Node(2).DB().Metrics().Incomplete == 0 {
			time.Sleep(10 * time.Millisecond)
		}
		emptied, other := s.takeNoted(2), s.takeNoted(0)
		set, err := s.check(emptied, other)
		require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
		require.Equal(c.T, 64, set.Copies[0].Lacking)
		require.Contains(c.T, set.Notes, emptied+" is missing data in 64 of its 64 partitions")
		require.Equal(c.T, []string{"key"}, scannedKeys(c.T, s.restorePartial(emptied, other)))

		set, err = s.check(former, other)
		require.NoError(c.T, err)
		require.Contains(c.T, strings.Join(set.Notes, "\n"), former+" is from epoch")
	})
}

// While data moves the old owners count, and the joiner does not.
func TestCheckDuringMove(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	o := &kvtest.Options{Nodes: 3, Spares: 1, Configure: func(_ int, o *kvstore.Options) { o.MoveBytesPerSecond = 100 }}
	sim.Run(t, 1, o, func(c *kvtest.Cluster) {
		s := &shelf{c: c, disk: vfs.NewMem(1)}
		c.Settle()
		for i := range 100 {
			sim.PutTestValue(c, 0, fmt.Sprint("key", i), 1)
		}
		c.Restart(3)
		for moving := false; !moving; time.Sleep(100 * time.Millisecond) {
			status, err := c.Node(3).DB().Status(ctx)
			require.NoError(c.T, err)
			moving = status.Change != nil && status.Change.Partitions > 0
		}
		joiner, first, second := s.takeNoted(3), s.takeNoted(0), s.takeNoted(1)
		set, err := s.check(joiner, first)
		require.ErrorIs(c.T, err, kvstore.ErrDataLoss)
		require.Positive(c.T, set.Copies[0].Lacking)
		set, err = s.check(joiner, first, second)
		require.NoError(c.T, err)
		require.Contains(c.T, strings.Join(set.Notes, "\n"), "was under way")
		require.Len(c.T, scannedKeys(c.T, s.restore(kvstore.Options{}, joiner, first, second)), 100)
	})
}

// With sloppy writes any member may have the only copy of one.
func TestCheckSloppyNeedsAll(t *testing.T) {
	withShelf(t, &kvtest.Options{Configure: func(_ int, o *kvstore.Options) { o.SloppyQuorum = true }}, func(c *kvtest.Cluster, s *shelf) {
		from := []string{s.take(0), s.take(1), s.take(2)}
		_, err := s.check(from[:2]...)
		require.ErrorContains(c.T, err, "no backup of n2, whose hints")
		_, err = s.check(from...)
		require.NoError(c.T, err)
	})
}

// A copy without any one of its files, or with a table of another, is refused by Check, Restore and Open.
func TestCheckHalfCopied(t *testing.T) {
	withShelf(t, &kvtest.Options{Nodes: 1}, func(c *kvtest.Cluster, s *shelf) {
		sim.PutTestValue(c, 0, "key", 1)
		dir, sound := s.takeNoted(0), s.disk
		_, err := s.check(dir)
		require.NoError(c.T, err)
		refused := func(spoil func()) {
			c.T.Helper()
			s.disk = sound.CrashSynced()
			spoil()
			_, err := s.check(dir)
			require.ErrorIs(c.T, err, kvstore.ErrCorrupt)
			require.ErrorIs(c.T, kvstore.Restore("/new", []string{dir}, &kvstore.RestoreOptions{FS: s.disk}), kvstore.ErrCorrupt)
			_, err = kvstore.Open(dir, &kvstore.Options{FS: s.disk})
			require.ErrorIs(c.T, err, kvstore.ErrCorrupt)
		}
		names, err := sound.List(dir + "/data")
		require.NoError(c.T, err)
		for _, name := range names {
			if name != "lock" {
				refused(func() { require.NoError(c.T, s.disk.Remove(dir+"/data/"+name)) })
			}
		}
		refused(func() {
			for _, name := range append(names, "") {
				require.NoError(c.T, s.disk.Remove(path.Join(dir, "data", name)))
			}
		})
		refused(func() { s.copyFile(sound, s.disk, dir+"/data/"+names[0], dir+"/data/00009999.table") })

		// A note says nothing about the node that was opened from it.
		require.NoError(c.T, launch.Open(c.T, dir, &kvstore.Options{FS: sound}).Close())
		_, err = sound.Stat(dir + "/backup.json")
		require.Error(c.T, err)
	})
}

// Backups of different moments are put back, and the newest exposes the others, so that some
// partitions have no complete owner. The directories still restore whole: no key is lost, and
// none returns that was deleted between two of the backups.
func TestRestoreAfterAllWerePutBack(t *testing.T) {
	effort.SkipInQuickRun(t)
	for _, policy := range []kvstore.SyncPolicy{kvstore.SyncAlways, kvstore.SyncEvery(time.Second)} {
		testAllPutBack(t, policy)
	}
}

func testAllPutBack(t *testing.T, policy kvstore.SyncPolicy) {
	withShelf(t, &kvtest.Options{Nodes: 4, Configure: func(_ int, o *kvstore.Options) { o.Sync = policy }}, func(c *kvtest.Cluster, s *shelf) {
		var kept []string
		for i := range 40 {
			kept = append(kept, fmt.Sprint("kept", i))
			sim.PutTestValue(c, 0, kept[i], 1)
			sim.PutTestValue(c, 0, fmt.Sprint("gone", i), 1)
		}
		backups := []string{s.take(0)}
		for i := range 40 {
			require.NoError(c.T, c.Node(0).Delete(ctx, fmt.Sprint("gone", i)))
		}
		time.Sleep(sim.TwoRounds)
		if policy == kvstore.SyncAlways { // an asynchronous log keeps them longer; there the copies must not pool
			require.Zero(c.T, sim.CompactAndCountTombstones(c))
		}
		backups = append(backups, s.take(1), s.take(2))
		for i := range 40 {
			sim.PutTestValue(c, 0, kept[i], 2)
		}
		time.Sleep(sim.TwoRounds)
		backups = append(backups, s.take(3))
		for i := range backups {
			c.Stop(i)
		}
		for i, dir := range backups {
			s.putBack(i, dir)
		}
		for range 2 { // the second start may expose them again
			for i := range backups {
				c.Restart(i)
			}
			for i := range 3 { // or one would recover from those that are not exposed yet
				c.Cut(i, (i+1)%3)
				c.Cut((i+1)%3, i)
			}
			time.Sleep(time.Minute)
			c.Heal()
			time.Sleep(time.Minute)
			for i := range 3 {
				require.Positive(c.T, c.Node(i).DB().Metrics().Incomplete, i)
			}
			var from []string
			for i := range backups {
				c.Stop(i)
				from = append(from, s.take(i))
			}
			require.ElementsMatch(c.T, kept, scannedKeys(c.T, s.restorePartial(from...)))
		}
	})
}

// Backups that were taken together are put back, and the cluster serves.
func TestAllBackupsOfOneMomentPutBack(t *testing.T) {
	effort.SkipInQuickRun(t)
	withShelf(t, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster, s *shelf) {
		for i := range 40 {
			sim.PutTestValue(c, 0, fmt.Sprint("key", i), 1)
		}
		time.Sleep(sim.TwoRounds)
		backups := []string{s.take(0), s.take(1), s.take(2), s.take(3)}
		time.Sleep(sim.TwoRounds)
		for i, dir := range backups {
			c.Stop(i)
			s.putBack(i, dir)
		}
		for i := range backups {
			c.Restart(i)
		}
		c.Settle()
		time.Sleep(time.Minute)
		require.Len(c.T, scannedKeys(c.T, c.Node(0).DB()), 40)
	})
}

package restore_test

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// takeIncremental adds a backup to a node's series, copies it to the shelf, and gives the series.
func (s *shelf) takeIncremental(node int) string {
	n := s.c.Node(node)
	dir := fmt.Sprint("/from/n", node)
	info, err := n.DB().BackupIncremental(ctx, dir, 3)
	require.NoError(s.c.T, err)
	names, err := n.Disk().List(info.Dir + "/data")
	require.NoError(s.c.T, err)
	for _, name := range append(names, "../backup.json") {
		name = path.Join(info.Dir, "data", name)
		s.copyFile(n.Disk(), s.disk, name, name)
	}
	return dir
}

// The last backup of a member that has left stays among those of the others. It brings back no key
// whose tombstone they have purged since, and Before finds the night when that key was there.
func TestIncrementalOfFormerMember(t *testing.T) {
	effort.SkipUnlessSystemRun(t)
	withShelf(t, &kvtest.Options{Nodes: 4}, func(c *kvtest.Cluster, s *shelf) {
		keys := []string{"a", "b", "c", "d", "e", "f"}
		for _, key := range append(keys, "kept") {
			sim.PutTestValue(c, 0, key, 1)
		}
		c.Settle()
		var all []string
		for i := range 4 {
			all = append(all, s.takeIncremental(i))
		}
		time.Sleep(time.Minute)
		morning := c.Node(0).DB().Time()
		require.NoError(c.T, c.Node(3).DB().Leave(ctx))
		c.Retire(3)
		for _, key := range keys {
			require.NoError(c.T, c.Node(0).Delete(ctx, key))
		}
		time.Sleep(sim.TwoRounds)
		require.Zero(c.T, sim.CompactAndCountTombstones(c))
		for i := range 3 {
			s.takeIncremental(i)
		}
		require.Equal(c.T, []string{"kept"}, scannedKeys(c.T, s.restore(kvstore.Options{}, all...)))

		disk, err := s.try(kvstore.RestoreOptions{Before: morning}, all...)
		require.NoError(c.T, err)
		db := launch.Open(c.T, "/new", &kvstore.Options{FS: disk, MemoryBytes: 1 << 20})
		launch.AwaitReady(c.T, db)
		require.ElementsMatch(c.T, append(keys, "kept"), scannedKeys(c.T, db))
	})
}

func TestIncrementalKeepsTheLastCompleteBackup(t *testing.T) {
	withShelf(t, nil, func(c *kvtest.Cluster, _ *shelf) {
		backUp := func() kvstore.BackupInfo {
			info, err := c.Node(0).DB().BackupIncremental(ctx, "/nightly", 1)
			require.NoError(c.T, err)
			return info
		}
		complete := backUp()
		for i := range 3 {
			c.Stop(i)
		}
		c.Restart(0) // alone it cannot tell what it lacks
		first, second := backUp(), backUp()
		require.Equal(c.T, []string{first.Dir}, second.Removed)
		require.Contains(c.T, second.Warnings[0], complete.Dir+" is kept as well")

		c.Restart(1)
		c.Restart(2)
		c.Ready()
		c.Settle()
		require.Equal(c.T, []string{complete.Dir, second.Dir}, backUp().Removed)
	})
}

// A backup may take hours. One that is opened as a node or renamed meanwhile has left the series.
func TestIncrementalSparesWhatWasTakenMeanwhile(t *testing.T) {
	disk := vfs.NewMem(1)
	var meanwhile atomic.Pointer[func()]
	db := launch.Open(t, "node", &kvstore.Options{Partitions: 8, MemoryBytes: 8 << 20, FS: vfs.Faulty(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpLink {
			if do := meanwhile.Swap(nil); do != nil {
				(*do)()
			}
		}
		return nil
	})})
	_, err := db.Put(ctx, "key", []byte("value"))
	require.NoError(t, err)
	backUp := func(keep int) kvstore.BackupInfo {
		info, err := db.BackupIncremental(ctx, "nightly", keep)
		require.NoError(t, err)
		return info
	}
	opened, renamed, old := backUp(3), backUp(3), backUp(3)
	meanwhile.Store(new(func() {
		launch.Open(t, opened.Dir, &kvstore.Options{MemoryBytes: 8 << 20, FS: disk})
		require.NoError(t, disk.Rename(renamed.Dir, "nightly/for-good"))
	}))
	last, err := db.BackupIncremental(ctx, "nightly", 1)
	require.Equal(t, []string{old.Dir}, last.Removed)
	require.NoError(t, err)
	_, err = disk.Stat(opened.Dir + "/data/manifest")
	require.NoError(t, err)
}

// A symbolic link in a backup that was made read-only cannot be removed. What it leads to stays.
func TestIncrementalFollowsNoLink(t *testing.T) {
	dir, elsewhere := filepath.ToSlash(t.TempDir()), t.TempDir()
	db := launch.Open(t, dir+"/node", &kvstore.Options{Partitions: 8, MemoryBytes: 8 << 20, FS: vfs.Faulty(vfs.OS, func(op vfs.Op) error {
		if op.Kind == vfs.OpRemove && path.Base(op.Name) == "link" {
			return fs.ErrPermission
		}
		return nil
	})})
	launch.AwaitReady(t, db)
	old, err := db.BackupIncremental(ctx, dir+"/nightly", 1)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(elsewhere+"/file", nil, 0o600))
	if err := os.Symlink(elsewhere, old.Dir+"/link"); err != nil {
		t.Skip(err)
	}
	_, err = db.BackupIncremental(ctx, dir+"/nightly", 1)
	require.NoError(t, err, "what cannot be deleted is a warning")
	require.FileExists(t, elsewhere+"/file")
}

package nodetest

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/lsm/vfs"
)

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
	launch.Ready(t, db)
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

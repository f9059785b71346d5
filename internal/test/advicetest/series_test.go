//go:build system || invariants

package advicetest

import (
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/lsm/vfs"
)

// backUp adds a backup of machine 0 to dir, keeping only the new backup, and records the warnings.
func (w *world) backUp(dir string) kvstore.BackupInfo {
	w.T.Helper()
	info, err := w.db().BackupIncremental(w.ctx, dir, 1)
	w.NoError(err)
	for _, warning := range info.Warnings {
		w.note(warning)
	}
	return info
}

// beginSeries starts a single node and returns the directory of its first backup, which contains a table.
func (w *world) beginSeries() string {
	w.form(0)
	w.NoError(probe.Flush(w.db()))
	return w.backUp("/series").Dir
}

// relyOnSeries requires a new backup in dir to cause no warnings and leave no stray files. It then destroys the
// node and restores that backup.
func (w *world) relyOnSeries(dir string) {
	w.pauseWriting()
	last := w.backUp(dir)
	w.Empty(last.Warnings)
	names, err := w.Node(0).Disk().List(dir)
	w.NoError(err)
	w.ElementsMatch([]string{".backups.lock", path.Base(last.Dir)}, names)
	w.end(0)
	w.copyDir(w.kept[0], dir, w.Node(5).Disk(), dir)
	w.NoError(w.restoreCopies(kvstore.RestoreOptions{}, dir))
	w.settings[5].Seeds = nil
	w.start(5)
}

// deleteNamed returns a remedy that deletes the directory named just before the given words in a message.
func deleteNamed(words string) func(*world) {
	return func(w *world) {
		w.NoError(store.RemoveAll(w.Node(0).Disk(), w.wordBefore(words)))
		w.relyOnSeries("/series")
	}
}

var seriesRows = []row{
	{
		name: "two backups are written to one directory",
		cause: func(w *world) {
			w.beginSeries()
			w.SlowDisk(0, 100*time.Millisecond)
			go w.db().BackupIncremental(w.ctx, "/series", 1)
			time.Sleep(150 * time.Millisecond)
			_, err := w.db().BackupIncremental(w.ctx, "/series", 1)
			w.fails(err)
			w.SlowDisk(0, 0)
		},
		says: []string{"another backup is being written"},
		remedy: func(w *world) {
			time.Sleep(time.Second)
			w.relyOnSeries("/series")
		},
	},
	{
		name: "an unfinished backup is another user's",
		cause: func(w *world) {
			w.beginSeries()
			const foreign = "/series/.unfinished/foreign"
			disk := w.Node(0).Disk()
			w.NoError(disk.MkdirAll(foreign))
			w.diskFaults[0].Store(new(func(op vfs.Op) error {
				if _, err := disk.Stat(foreign); err == nil && op.Kind == vfs.OpRename && op.Name == path.Dir(foreign) {
					return syscall.EPERM
				}
				return nil
			}))
			_, err := w.db().BackupIncremental(w.ctx, "/series", 1)
			w.fails(err)
		},
		says:   []string{"is left over from an earlier backup"},
		remedy: deleteNamed("is left over from an earlier backup"),
	},
	{
		name: "an old backup cannot be renamed",
		cause: func(w *world) {
			w.refuse(0, vfs.OpRename, w.beginSeries(), syscall.EPERM)
			w.backUp("/series")
		},
		says:   []string{"could not be removed; delete it"},
		remedy: deleteNamed("could not be removed"),
	},
	{
		name: "the files of an old backup cannot be deleted",
		cause: func(w *world) {
			w.beginSeries()
			w.refuse(0, vfs.OpRemove, "/series/.discarded-", syscall.EACCES)
			w.backUp("/series")
		},
		says: []string{"is left over from an old backup"},
		remedy: func(w *world) {
			w.diskFaults[0].Store(nil) // That lets the node's user delete them.
			w.relyOnSeries("/series")
		},
	},
	{
		name: "the volume of the backups fails while old ones are deleted",
		cause: func(w *world) {
			w.beginSeries()
			var discarded atomic.Bool
			w.diskFaults[0].Store(new(func(op vfs.Op) error {
				if strings.HasPrefix(op.To, "/series/.discarded-") {
					discarded.Store(true)
				}
				if op.Kind == vfs.OpSyncDir && op.Name == "/series" && discarded.Load() {
					return syscall.EIO
				}
				return nil
			}))
			w.backUp("/series")
		},
		says: []string{"still take space; check the volume"},
		remedy: func(w *world) {
			w.diskFaults[0].Store(nil)
			w.relyOnSeries("/series")
		},
	},
	{
		name: "the last backup is damaged",
		cause: func(w *world) {
			data := w.beginSeries() + "/data"
			names, err := w.Node(0).Disk().List(data)
			w.NoError(err)
			for _, name := range names {
				if strings.HasSuffix(name, ".table") {
					w.NoError(w.Node(0).Disk().Corrupt(data+"/"+name, 100, 1))
				}
			}
			w.Error(w.checkCopy(path.Dir(data)))
			w.backUp("/series")
		},
		says: []string{"and so may be those before it, but not the new one"},
		remedy: func(w *world) {
			w.NoError(w.checkCopy("/series"))
			w.relyOnSeries("/series")
		},
	},
	{
		name: "the volume of the backups has no hard links",
		cause: func(w *world) {
			w.beginSeries()
			w.refuse(0, vfs.OpLink, "/series", syscall.EPERM)
			w.Zero(w.backUp("/series").SharedBytes)
		},
		says: []string{"makes no hard links"},
		remedy: func(w *world) {
			w.backUp("/other")
			w.Positive(w.backUp("/other").SharedBytes)
			w.relyOnSeries("/other")
		},
	},
}

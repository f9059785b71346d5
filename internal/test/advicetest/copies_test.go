//go:build system || invariants

package advicetest

import (
	"errors"
	"fmt"
	"strings"
	"syscall"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/lsm/vfs"
)

// unmount stops node i and moves its data away, but leaves its identity file.
func (w *world) unmount(i int) {
	w.stop(i)
	w.NoError(w.Node(i).Disk().Rename("/node/data", "/unmounted"))
}

func (w *world) mount(i int) { w.NoError(w.Node(i).Disk().Rename("/unmounted", "/node/data")) }

// overwrite replaces a file's contents with garbage.
func (w *world) overwrite(disk *vfs.Mem, name string) {
	w.NoError(disk.Remove(name))
	f, err := disk.Create(name)
	w.NoError(err)
	_, err = f.WriteAt([]byte("no longer what it was"), 0)
	w.NoError(errors.Join(err, f.Close()))
}

// openWithOddSettings requires Open to fail with modified settings, and then restores the original settings.
func (w *world) openWithOddSettings(i int, odd func(*kvstore.Options)) {
	w.stop(i)
	right := w.settings[i]
	odd(&w.settings[i])
	w.doesNotOpen(i)
	w.settings[i] = right
}

var directoryRows = []row{
	{
		name: "a node that has left cannot set its data aside",
		cause: func(w *world) {
			w.form(0, 1, 2, 3)
			w.NoError(w.Node(3).DB().Leave(w.ctx))
			w.stop(3)
			w.settings[3].Rejoin = true
			w.refuse(3, vfs.OpRename, "/node/data", syscall.EBUSY) // as if it were a mount point
			w.doesNotOpen(3)
		},
		says: []string{"setting the old data aside"},
		remedy: func(w *world) {
			w.diskFaults[3].Store(nil)
			w.startEmpty(3)
		},
	},
	{
		name: "a directory is opened under other names",
		cause: func(w *world) {
			w.form(0)
			w.openWithOddSettings(0, func(o *kvstore.Options) { o.Cluster = "other" })
			w.openWithOddSettings(0, func(o *kvstore.Options) { o.NodeID = "other" })
		},
		says: []string{", but --cluster is", "a node keeps its id"},
		remedy: func(w *world) {
			w.settings[0].NodeID = ""
			w.start(0)
		},
	},
	{
		name: "the data of a single node is not mounted",
		cause: func(w *world) {
			w.form(0)
			w.unmount(0)
			w.doesNotOpen(0)
			w.openWithOddSettings(0, func(o *kvstore.Options) { o.Cluster = "other" })
		},
		says: []string{"and no other has a copy", "says that this directory belongs to cluster"},
		remedy: func(w *world) {
			w.mount(0)
			w.start(0)
		},
	},
	{
		name: "the data is not mounted, and the file that names it is damaged",
		cause: func(w *world) {
			w.form(0)
			w.unmount(0)
			w.overwrite(w.Node(0).Disk(), "/node/identity")
			w.settings[0].Seeds = nil
			w.doesNotOpen(0)
		},
		says: []string{"which says whose data was there, cannot be read"},
		remedy: func(w *world) {
			w.mount(0)
			w.start(0)
		},
	},
	{
		name: "the identity of a member is damaged twice",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.stop(2)
			names, err := w.Node(2).Disk().List("/node/data")
			w.NoError(err)
			for _, name := range names {
				if !strings.HasPrefix(name, "manifest") {
					w.overwrite(w.Node(2).Disk(), "/node/data/"+name)
				}
			}
			w.overwrite(w.Node(2).Disk(), "/node/identity")
			w.doesNotOpen(2)
		},
		says:   []string{"and they bring its data back"},
		remedy: func(w *world) { w.startEmpty(2) },
	},
	{
		name: "the data of a member without seeds is gone",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.unmount(2)
			w.openWithOddSettings(2, func(o *kvstore.Options) { o.Seeds = nil })
		},
		says:   []string{"to get it from them"},
		remedy: func(w *world) { w.start(w.culprit("says that node \"%s\" of 3")) },
	},
	{
		name: "the data of a member is gone while the others are down",
		cause: func(w *world) {
			w.form(0, 1, 2)
			w.unmount(2)
			w.stop(0, 1)
			w.start(2)
		},
		says: []string{"belongs to a cluster and forms no other"},
		remedy: func(w *world) {
			w.Equal(2, w.speaker("belongs to a cluster and forms no other"))
			w.start(0, 1)
		},
	},
}

// collect ends a cluster of five, and leaves copies of its directories as /n0 to /n4 on the disk of the machine 5.
func collect(w *world) {
	w.form(0, 1, 2, 3, 4)
	w.end(0, 1, 2, 3, 4)
	for i := range 5 {
		w.copyDir(w.kept[i], "/node", w.Node(5).Disk(), fmt.Sprint("/n", i))
	}
	w.settings[5].Seeds = nil
}

// restoreCopies restores machine 5's data directory from copies on its disk.
func (w *world) restoreCopies(o kvstore.RestoreOptions, sources ...string) error {
	o.NodeID, o.FS = "n5", w.Node(5).Disk()
	return kvstore.Restore("/node", sources, &o)
}

// checkCopy checks a directory on the disk of the machine 0.
func (w *world) checkCopy(dir string) error {
	_, err := backup.Check([]string{dir}, &backup.Options{FS: w.Node(0).Disk()})
	return err
}

// interruptRestore cuts the power of the machine 5 while it restores the copies.
func interruptRestore(w *world) {
	collect(w)
	var halfDone *vfs.Mem
	disk := w.Node(5).Disk()
	watched := vfs.Faulty(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpRename && op.To == "/node/data" {
			halfDone = disk.CrashSynced()
		}
		return nil
	})
	w.NoError(kvstore.Restore("/node", []string{"/n0", "/n1", "/n2", "/n3", "/n4"}, &kvstore.RestoreOptions{FS: watched}))
	w.PutDisk(5, halfDone)
	w.doesNotOpen(5)
}

// restoreFromTwoBackups bootstraps two nodes from backups taken at different times. The later backup has all
// writes.
func restoreFromTwoBackups(w *world) {
	w.form(0)
	w.NoError(w.db().Backup(w.ctx, "/earlier"))
	w.moment = time.Now()
	time.Sleep(5 * time.Second)
	w.pauseWriting()
	w.NoError(w.db().Backup(w.ctx, "/later"))
	w.end(0)
	for i, own := range map[int]string{1: "/earlier", 2: "/later"} {
		w.copyDir(w.kept[0], "/earlier", w.Node(i).Disk(), "/earlier")
		w.copyDir(w.kept[0], "/later", w.Node(i).Disk(), "/later")
		w.settings[i].RestoreFrom = &kvstore.RestoreFrom{Backups: []string{own}}
	}
	w.begin(1, 2)
}

var copyRows = []row{
	{
		name: "the tables of a single node are set aside",
		cause: func(w *world) {
			w.form(0)
			w.moment = time.Now().Add(-time.Second)
			w.NoError(w.db().Backup(w.ctx, "/backup"))
			w.copyDir(w.Node(0).Disk(), "/backup", w.Node(5).Disk(), "/backup")
			w.NoError(probe.Flush(w.db()))
			names, err := w.Node(0).Disk().List("/node/data")
			w.NoError(err)
			for _, name := range names {
				if strings.HasSuffix(name, ".table") {
					w.NoError(w.Node(0).Disk().Corrupt("/node/data/"+name, 40, 1))
				}
			}
			// Releases up to 0.10.0 have left such directories.
			probe.Store(w.db()).Engine().(interface{ SetIsolate(bool) }).SetIsolate(true)
			_ = probe.Scrub(w.db()) // The nodes report the damage.
		},
		says: []string{"keep the files *.damaged"},
		remedy: func(w *world) {
			w.lose(0)
			w.mayLose(w.moment, time.Now())
			w.NoError(w.restoreCopies(kvstore.RestoreOptions{}, "/backup"))
			w.settings[5].Seeds = nil
			w.start(5)
		},
	},
	{
		name:  "a restore is interrupted",
		cause: interruptRestore,
		says:  []string{"has not finished; run"},
		remedy: func(w *world) {
			w.NoError(w.restoreCopies(kvstore.RestoreOptions{}, "/n0", "/n1", "/n2", "/n3", "/n4"))
			w.start(5)
		},
	},
	{
		name:  "two founders restore different backups",
		cause: restoreFromTwoBackups,
		says:  []string{"these are not the backups that the restore began with"},
		remedy: func(w *world) {
			odd := w.speaker("these are not the backups")
			began := w.settings[3-odd].RestoreFrom
			if began.Backups[0] == "/earlier" {
				w.mayLose(w.moment, time.Now())
			}
			w.settings[odd].RestoreFrom = began
			w.restart(odd)
		},
	},
	{
		name: "too few copies are restored, and the others are added",
		cause: func(w *world) {
			collect(w)
			w.fails(w.restoreCopies(kvstore.RestoreOptions{}, "/n0", "/n1", "/n2"))
		},
		says: []string{"--allow-partial to restore what there is"},
		remedy: func(w *world) {
			sources := []string{"/n0", "/n1", "/n2"}
			for _, i := range w.named("there is no backup of %s;") {
				sources = append(sources, fmt.Sprint("/n", i))
			}
			w.NoError(w.restoreCopies(kvstore.RestoreOptions{}, sources...))
			w.start(5)
		},
	},
	{
		name: "a new cluster is given too few copies",
		cause: func(w *world) {
			collect(w)
			w.settings[5].RestoreFrom = &kvstore.RestoreFrom{Backups: []string{"/n0", "/n1", "/n2"}}
			w.doesNotOpen(5)
		},
		says: []string{"make one directory of what there is with 'kvctl restore --allow-partial'"},
		remedy: func(w *world) {
			w.NoError(kvstore.Restore("/joined", []string{"/n0", "/n1", "/n2"}, &kvstore.RestoreOptions{FS: w.Node(5).Disk(), AllowPartial: true}))
			w.settings[5].RestoreFrom.Backups = []string{"/joined"}
			w.start(5)
		},
		forAll: true,
	},
	{
		name: "copies of two clusters are restored together",
		cause: func(w *world) {
			collect(w)
			w.alone(6)
			w.stop(6)
			w.copyDir(w.Node(6).Disk(), "/node", w.Node(5).Disk(), "/other")
			w.fails(w.restoreCopies(kvstore.RestoreOptions{}, "/n0", "/n1", "/n2", "/other"))
		},
		says: []string{"restore each cluster by itself"},
		remedy: func(w *world) {
			w.NoError(w.restoreCopies(kvstore.RestoreOptions{}, "/n0", "/n1", "/n2", "/n3", "/n4"))
			w.start(5)
		},
		forAll: true,
	},
	{
		name: "the directory of a running node is checked",
		cause: func(w *world) {
			w.form(0)
			w.fails(w.checkCopy("/node"))
		},
		says: []string{"stop the node, or check a checkpoint of it"},
		remedy: func(w *world) {
			w.NoError(w.db().Checkpoint(w.ctx, "/checkpoint"))
			w.NoError(w.checkCopy("/checkpoint"))
		},
	},
	{
		name: "the note of a backup is cut off",
		cause: func(w *world) {
			w.form(0)
			w.NoError(w.db().Backup(w.ctx, "/backup"))
			w.overwrite(w.Node(0).Disk(), "/backup/backup.json")
			w.fails(w.checkCopy("/backup"))
		},
		says: []string{"or delete that file to use the backup"},
		remedy: func(w *world) {
			w.NoError(w.Node(0).Disk().Remove("/backup/backup.json"))
			w.NoError(w.checkCopy("/backup"))
		},
	},
	{
		name: "one of the copies is damaged",
		cause: func(w *world) {
			collect(w)
			w.overwrite(w.Node(5).Disk(), "/n0/data/manifest")
			w.fails(w.restoreCopies(kvstore.RestoreOptions{}, "/n0", "/n1", "/n2", "/n3", "/n4"))
		},
		says: []string{"leave it out, or use another backup"},
		remedy: func(w *world) {
			w.Equal(0, w.culprit("source /%s is damaged"))
			w.NoError(w.restoreCopies(kvstore.RestoreOptions{}, "/n1", "/n2", "/n3", "/n4"))
			w.start(5)
		},
	},
	{
		name: "a backup is partly copied",
		cause: func(w *world) {
			w.form(0)
			w.writeThrough()
			w.NoError(w.db().Backup(w.ctx, "/backup"))
			w.end(0)
			w.copyDir(w.kept[0], "/backup", w.Node(0).Disk(), "/node")
			w.unmount(0)
			w.doesNotOpen(0)
		},
		says: []string{"is a backup that was cut short"},
		remedy: func(w *world) {
			w.copyDir(w.kept[0], "/backup/data", w.Node(0).Disk(), "/node/data")
			w.start(0)
		},
	},
}

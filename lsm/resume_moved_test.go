//go:build linux || darwin

package lsm

import (
	"fmt"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/vfs"
)

// A flakyOS fails syncs on a real disk. Unlike vfs.Faulty, it keeps the other methods of the files.
type flakyOS struct {
	vfs.FS
	faults *flakyDisk
}

type flakyOSFile struct {
	vfs.File
	name   string
	faults *flakyDisk
}

func (p flakyOS) wrap(name string, f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return flakyOSFile{f, name, p.faults}, nil
}

func (p flakyOS) Create(name string) (vfs.File, error) {
	f, err := p.FS.Create(name)
	return p.wrap(name, f, err)
}

func (p flakyOS) OpenReadWrite(name string) (vfs.File, error) {
	f, err := p.FS.OpenReadWrite(name)
	return p.wrap(name, f, err)
}

func (f flakyOSFile) IsLinked() bool { return f.File.(interface{ IsLinked() bool }).IsLinked() }

func (f flakyOSFile) Sync() error {
	if err := f.faults.hook(vfs.Op{Kind: vfs.OpSync, Name: f.name}); err != nil {
		return err
	}
	return f.File.Sync()
}

func (f flakyOSFile) SyncData() error {
	if err := f.faults.hook(vfs.Op{Kind: vfs.OpSyncData, Name: f.name}); err != nil {
		return err
	}
	return f.File.SyncData()
}

// A doubleFault is a tree whose log or manifest fails, before or after something happens to its directory.
type doubleFault struct {
	disk      *flakyDisk
	tree      *Tree
	content   content
	isLog     bool
	failFirst bool
}

// withEachFailure runs test on a new tree, for each failing file, order and sync policy. options returns the tree's
// options, with the faults of disk.
func withEachFailure(t *testing.T, options func(disk *flakyDisk) *Options, test func(*testing.T, *doubleFault)) {
	for _, file := range []string{"log", "manifest"} {
		for _, failFirst := range []bool{true, false} {
			for name, policy := range map[string]SyncPolicy{"always": SyncAlways, "never": SyncNever} {
				t.Run(fmt.Sprint(file, "/fails first: ", failFirst, "/", name), func(t *testing.T) {
					onRealDisk(t, func(t *testing.T) {
						d := &doubleFault{disk: newFlakyDisk(), isLog: file == "log", failFirst: failFirst}
						o := options(d.disk)
						o.Sync = policy
						d.tree = open(t, o)
						defer d.tree.Close()
						d.content = fill(t, d.tree, 0, 10)
						require.NoError(t, d.tree.ApplySync(nil))
						test(t, d)
					})
				})
			}
		}
	}
}

// strike causes both faults. The disk then works again.
func (d *doubleFault) strike(t *testing.T, changeDirectory func()) {
	synctest.Wait()
	if !d.failFirst {
		changeDirectory()
	}
	if d.isLog {
		d.disk.fail(isLogSync, syscall.EIO)
		_ = d.tree.Put(key(0), []byte(d.content[string(key(0))]))
		require.Error(t, d.tree.ApplySync(nil))
	} else {
		d.disk.fail(isManifestSync, syscall.EIO)
		// Unlike a flush, this edit needs no new file.
		require.Error(t, d.tree.commitEdit(manifest.Edit{}, nil))
	}
	synctest.Wait()
	if d.failFirst {
		changeDirectory()
	}
	d.disk.heal()
	time.Sleep(time.Minute)
}

func (d *doubleFault) requireRefusal(t *testing.T) {
	err := d.tree.Put(key(100), nil)
	require.ErrorIs(t, err, ErrReadOnly)
	require.NotErrorIs(t, err, ErrUncertain)
	require.ErrorContains(t, err, "directory")
	d.content.whole(t, "meanwhile", d.tree)
}

// requireResumed writes more, and checks what crash leaves.
func (d *doubleFault) requireResumed(t *testing.T, crash func() vfs.FS, dir string) {
	time.Sleep(resumesWithin)
	c := d.content.plus(fill(t, d.tree, 10, 10))
	require.NoError(t, d.tree.ApplySync(nil))
	synctest.Wait()
	reopened, err := Open(dir, small(crash()))
	require.NoError(t, err)
	defer reopened.Close()
	c.exactly(t, "after a crash", reopened)
	require.NoError(t, d.tree.Close())
}

func TestFailureAndLostFiles(t *testing.T) {
	run := func(name string, test func(*testing.T, *doubleFault)) {
		t.Run(name, func(t *testing.T) { withEachFailure(t, (*flakyDisk).options, test) })
	}
	run("moved", func(t *testing.T, d *doubleFault) {
		d.strike(t, func() { require.NoError(t, d.disk.Rename("db", "moved")) })
		d.requireRefusal(t)
		require.NoError(t, d.disk.Rename("moved", "db"))
		require.NoError(t, d.disk.SyncDir("."))
		d.requireResumed(t, func() vfs.FS { return d.disk.Strict() }, "db")
	})
	for _, suffix := range []string{".log", "manifest"} {
		run(suffix+" deleted", func(t *testing.T, d *doubleFault) {
			d.strike(t, func() { removeFiles(t, d.disk, suffix) })
			require.Error(t, d.tree.DiskReport().LostFile)
			d.requireResumed(t, func() vfs.FS { return d.disk.Strict() }, "db")
		})
	}
}

func TestFailureAndLostDirectory(t *testing.T) {
	run := func(name string, test func(*testing.T, *doubleFault)) {
		options := func(disk *flakyDisk) *Options { return small(flakyOS{vfs.OS, disk}) }
		t.Run(name, func(t *testing.T) { withEachFailure(t, options, test) })
	}
	putBack := func(t *testing.T, d *doubleFault) {
		require.NoError(t, os.Rename("moved", "db"))
		d.requireResumed(t, func() vfs.FS {
			copyDir(t, "db", "killed")
			return vfs.OS
		}, "killed")
	}
	run("deleted", func(t *testing.T, d *doubleFault) {
		d.strike(t, func() { require.NoError(t, os.RemoveAll("db")) })
		d.requireRefusal(t)
		require.Error(t, d.tree.Close())
		require.NoDirExists(t, "db")
	})
	run("moved", func(t *testing.T, d *doubleFault) {
		d.strike(t, func() { require.NoError(t, os.Rename("db", "moved")) })
		d.requireRefusal(t)
		putBack(t, d)
	})
	run("replaced by a backup", func(t *testing.T, d *doubleFault) {
		copyDir(t, "db", "backup")
		backup := readFiles(t, vfs.OS, "backup")
		d.content = d.content.plus(fill(t, d.tree, 20, 1))
		require.NoError(t, d.tree.ApplySync(nil))
		d.strike(t, func() {
			require.NoError(t, os.Rename("db", "moved"))
			require.NoError(t, os.Rename("backup", "db"))
		})
		d.requireRefusal(t)
		requireUnchanged(t, backup, "db")
		require.NoError(t, os.Rename("db", "backup"))
		putBack(t, d)
	})
}

// TestFailureInPinnedDirectory reports the failure to the tree directly, because no wrapper of vfs.OS can be pinned.
func TestFailureInPinnedDirectory(t *testing.T) {
	for _, failFirst := range []bool{true, false} {
		onRealDisk(t, func(t *testing.T) {
			tree := open(t, small(vfs.OS))
			defer tree.Close()
			d := &doubleFault{tree: tree, content: fill(t, tree, 0, 10)}
			synctest.Wait()
			if failFirst {
				_ = tree.files.distrust(syscall.EIO)
			}
			require.NoError(t, os.Rename("db", "moved"))
			time.Sleep(time.Minute)
			if !failFirst {
				_ = tree.files.distrust(syscall.EIO)
				time.Sleep(time.Minute)
			}
			d.requireRefusal(t)
			require.NoError(t, os.Rename("moved", "db"))
			d.requireResumed(t, func() vfs.FS {
				copyDir(t, "db", "killed")
				return vfs.OS
			}, "killed")
		})
	}
}

//go:build system || invariants

package integration_test

import (
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// backUp gives a backup of each node, as a disk to start it on.
func (w *world) backUp() (disks []*vfs.Mem) {
	for _, n := range w.Running() {
		w.NoError(n.DB().Backup(w.ctx, "/node/copy"))
		disk := vfs.NewMem(1)
		w.copyTree(n.Disk(), disk, "/node/copy")
		w.NoError(disk.Rename("/node/copy", "/copy"))
		w.NoError(disk.Remove("/node"))
		w.NoError(disk.Rename("/copy", "/node"))
		disks = append(disks, disk)
	}
	return disks
}

// snapshot gives what a snapshot of each node's volume would have.
func (w *world) snapshot() (disks []*vfs.Mem) {
	for _, n := range w.Running() {
		disks = append(disks, n.Disk().CrashSynced())
	}
	return disks
}

func (w *world) putBack(disks []*vfs.Mem) {
	for _, n := range w.Running() {
		w.Stop(n.Index)
	}
	for i, disk := range disks {
		w.PutDisk(i, disk)
	}
}

// Litestream 781: a database that was put back behind its replica, which then had a state that never was.
func TestTheArchiveFollowsCopiesThatArePutBack(t *testing.T) {
	for name, tt := range map[string]struct {
		nodes   []int
		copy    func(*world) []*vfs.Mem
		keep    time.Duration
		blindly bool // the copies first start without the archive
	}{
		"backups":               {nodes: []int{0, 1, 2}, copy: (*world).backUp},
		"snapshots":             {nodes: []int{0, 1, 2}, copy: (*world).snapshot},
		"behind a later base":   {nodes: []int{0}, copy: (*world).backUp, keep: 20 * time.Second},
		"a start without first": {nodes: []int{0}, copy: (*world).snapshot, blindly: true},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(w *world) {
				w.archive.Keep = tt.keep
				w.found(tt.nodes...)
				w.put("k", 20, 10)
				w.archived(3 * time.Second)
				disks, morning := tt.copy(w), maps.Clone(w.model)
				time.Sleep(5 * time.Second)
				w.delete("k1")
				w.put("given up", 5, 10)
				abandoned := w.now()
				time.Sleep(5*time.Second + 3*tt.keep)

				w.putBack(disks)
				w.model = morning
				if archive := w.archive; tt.blindly {
					w.archive = nil
					w.found(tt.nodes...)
					w.put("unarchived", 5, 10)
					w.Stop(0)
					w.archive = archive
				}
				w.found(tt.nodes...)
				w.archived(time.Minute)
				w.covers()
				w.await("end of the fault", 10*time.Second, func() bool { return w.status().Fault == "" })
				if tt.keep == 0 {
					w.covers(abandoned)
				}
			})
		})
	}
}

func TestASnapshotOfTheLastMomentIsNoticed(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0)
		w.archived(3 * time.Second)
		w.put("k", 5, 10)
		disks := w.snapshot()
		w.NoError(w.db().Delete(w.ctx, "k1"))
		w.putBack(disks)
		w.found(0)
		w.archived(time.Minute)
		w.covers()
	})
}

func TestACrashIsNotTakenForACopy(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.Retire(2)
		for range 3 {
			time.Sleep(20 * time.Second)
			w.put("k", 5, 10)
			time.Sleep(20 * time.Millisecond)
			w.Crash(0)
			w.Restart(0)
			w.archived(10 * time.Second)
		}
		w.Empty(w.names("-base-"))
	})
}

func TestCopiesFromBeforeAChangeOfMembersNeedANewArchive(t *testing.T) {
	inWorld(t, func(w *world) {
		w.found(0, 1, 2)
		w.put("k", 20, 10)
		disks := w.backUp()
		w.Restart(3)
		w.Settle()
		w.archived(5 * time.Second)
		w.putBack(disks)
		before := w.bucket.Objects()
		w.found(0, 1, 2)
		w.await("fault", 3*time.Second, func() bool { return w.status().Fault != "" })
		w.Contains(w.status().Fault, "an empty directory or prefix")
		w.Equal(before, w.bucket.Objects())

		w.moveArchive()
		w.covers()
	})
}

// moveArchive gives the nodes a new bucket, by a rolling restart.
func (w *world) moveArchive() {
	w.bucket = new(kvtest.Bucket)
	w.archive = &kvstore.Archive{Bucket: w.bucket, Keys: keys}
	for _, n := range w.Running() {
		w.Stop(n.Index)
		w.Restart(n.Index)
		w.Settle()
	}
	w.archived(time.Minute)
}

func TestNoRestoreFromABucketThatTheClusterHasLeft(t *testing.T) {
	inWorld(t, func(w *world) {
		w.loseAll()
		w.found(0)
		w.put("old", 5, 10)
		w.archived(3 * time.Second)
		w.Empty(w.status().Fault)
		first := w.restore
		w.moveArchive()
		w.Contains(w.status().Fault, "would not come back")
		w.put("new", 5, 10)
		w.archived(3 * time.Second)

		w.loseAll()
		second := w.restore
		w.restore = first
		w.start(1)
		err := w.whyNotReady(1)
		w.ErrorIs(err, kvstore.ErrIncompatible)
		w.ErrorContains(err, "has gone on in Options.Archive")
		w.Stop(1)
		w.restore = second
		w.found(1)
		w.holds(w.db(), w.model)
	})
}

func TestAVolumeThatIsNotMountedIsTold(t *testing.T) {
	for dir, want := range map[string]string{"mnt/archive": "is its volume mounted?", "mnt": "if its volume is not mounted"} {
		root := t.TempDir()
		mount, dir := filepath.Join(root, "mnt"), filepath.Join(root, dir)
		open := func(dir string) *kvstore.DB {
			db, err := kvstore.Open(filepath.Join(root, "data"), &kvstore.Options{Partitions: 4, Archive: &kvstore.Archive{Bucket: kvstore.DirBucket(dir), Keys: keys}})
			require.NoError(t, err)
			_, err = db.Put(t.Context(), "k", nil)
			require.NoError(t, err)
			return db
		}
		awaitStatus := func(db *kvstore.DB, check func(*assert.CollectT, kvstore.ArchiveStatus)) {
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				s, _ := db.Status(t.Context())
				check(c, s.Archive)
			}, time.Minute, 10*time.Millisecond)
		}
		require.NoError(t, os.MkdirAll(dir, 0o755))
		require.NoError(t, open(dir).Close())
		require.NoError(t, os.Rename(mount, filepath.Join(root, "volume")))
		require.NoError(t, os.Mkdir(mount, 0o755))

		db := open(dir)
		awaitStatus(db, func(c *assert.CollectT, s kvstore.ArchiveStatus) { assert.Contains(c, s.Fault, want) })
		require.NoDirExists(t, filepath.Join(mount, "archive"))
		require.NoError(t, os.MkdirAll(dir, 0o755)) // or Close would wait for the volume
		require.NoError(t, db.Close())

		db = open(filepath.Join(root, "another"))
		awaitStatus(db, func(c *assert.CollectT, s kvstore.ArchiveStatus) {
			assert.NotZero(c, s.RestorableUntil)
			assert.Empty(c, s.Fault, "another directory is the operator's choice")
		})
		require.NoError(t, db.Close())
	}
}

func TestAnIdleClusterNoticesAFork(t *testing.T) {
	inWorld(t, func(w *world) {
		w.configure = func(_ int, o *kvstore.Options) { o.GossipInterval, o.SuspectAfter = 5*time.Second, 20*time.Second }
		w.loseAll()
		w.found(0)
		w.put("k", 10, 10)
		time.Sleep(5 * time.Minute)
		w.Partition([]int{0})
		w.start(1)
		w.await("restore", time.Minute, func() bool { return w.whyNotReady(1) == nil })
		w.await("fault", 21*time.Minute, func() bool { return w.status().Fault != "" })
		w.Contains(w.status().Fault, "was restored from this archive")
	})
}

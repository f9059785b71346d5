package lsm

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// requireAfterPowerCut requires that the disk has c, if the power goes now.
func requireAfterPowerCut(t *testing.T, disk *vfs.Mem, c content) {
	t.Helper()
	rebooted := open(t, small(disk.Strict()))
	defer rebooted.Close()
	c.exactly(t, "after a power cut", rebooted)
}

// TestAsyncApplySyncWaits: under an asynchronous policy too, ApplySync returns only when the sync has ended.
func TestAsyncApplySyncWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		o := small(vfs.Faulty(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpSyncData {
				time.Sleep(time.Millisecond)
			}
			return nil
		}))
		o.Sync = SyncNever
		tree := open(t, o)
		defer tree.Close()
		c := content{"key": "value"}
		require.NoError(t, tree.ApplySync(c.ordered(1)))
		requireAfterPowerCut(t, disk, c)
	})
}

// TestUnsyncedTailOnFullVolume: a group whose sync has failed is in the page cache alone. An Open that cannot
// begin a segment for it shows it all the same, so it must have made it durable in its place.
func TestUnsyncedTailOnFullVolume(t *testing.T) {
	disk := vfs.NewMem(1)
	var failing, full atomic.Bool
	o := small(vfs.Faulty(disk, func(op vfs.Op) error {
		switch isLog := strings.HasSuffix(op.Name, ".log"); {
		case isLog && failing.Load() && op.Kind == vfs.OpSyncData:
			return &vfs.SyncError{Pages: vfs.PagesKept, Err: vfs.ErrInjected}
		case isLog && full.Load() && op.Kind == vfs.OpCreate:
			return vfs.ErrNoSpace
		}
		return nil
	}))
	tree := open(t, o)
	failing.Store(true)
	require.ErrorIs(t, tree.Put([]byte("key"), []byte("value")), ErrUncertain)
	require.ErrorIs(t, tree.Close(), vfs.ErrInjected)
	failing.Store(false)

	full.Store(true)
	tree = open(t, o)
	defer tree.Close()
	requireGet(t, tree, []byte("key"), "value")
	requireAfterPowerCut(t, disk, content{"key": "value"})
}

// TestSpillsOfUndecidedEdit fails the sync of the edit that names the tables of a recovery. The next Open finds
// that edit all the same, so the tables must have stayed.
func TestSpillsOfUndecidedEdit(t *testing.T) {
	disk, c := largeLog(t, SyncAlways, 60, 5000)
	var spilled atomic.Bool
	_, err := Open("db", twoMemtables(vfs.Faulty(disk, func(op vfs.Op) error {
		if strings.HasSuffix(op.Name, ".table") {
			spilled.Store(true)
		}
		if spilled.Load() && op.Kind.Syncs() && op.Name == "db/manifest" {
			return &vfs.SyncError{Pages: vfs.PagesKept, Err: vfs.ErrInjected}
		}
		return nil
	})))
	require.ErrorIs(t, err, vfs.ErrInjected)
	tree := open(t, twoMemtables(disk))
	defer tree.Close()
	c.exactly(t, "opened again", tree)
}

package lsm

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

const slowTableSync = 3 * time.Second

// slowTables gives a disk on which a table takes slowTableSync to sync, with the result that outcome gives.
func slowTables(disk *vfs.Mem, outcome func() error) vfs.FS {
	return vfs.Faulty(disk, func(op vfs.Op) error {
		if op.Kind != vfs.OpSync || !strings.HasSuffix(op.Name, ".table") {
			return nil
		}
		time.Sleep(slowTableSync)
		return outcome()
	})
}

func TestSlowTablesAreSyncedSideBySide(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tree := open(t, &Options{FS: slowTables(vfs.NewMem(1), func() error { return nil })})
		defer tree.Close()
		fill(t, tree, 0, 200)
		began := time.Now()
		require.NoError(t, tree.Flush())
		require.Equal(t, defaultSlices, tree.Metrics().Tables)
		require.Less(t, time.Since(began), 2*slowTableSync)
	})
}

// TestOneOfTheSlowTablesFails requires that the tables before and behind it are given up too, and that the
// next attempt writes new ones.
func TestOneOfTheSlowTablesFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var synced atomic.Int32
		disk, broken := vfs.NewMem(1), errors.New("broken")
		tree := open(t, &Options{FS: slowTables(disk, func() error {
			if synced.Add(1) == defaultSlices/2 {
				return broken
			}
			return nil
		})})
		fill(t, tree, 0, 200)
		require.ErrorIs(t, tree.Flush(), broken)
		require.NoError(t, tree.Flush())
		require.Len(t, filesOf(t, disk, "db", ".table"), defaultSlices)
		require.NoError(t, tree.Close())
		require.Empty(t, disk.Handles())
	})
}

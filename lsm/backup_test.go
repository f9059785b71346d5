package lsm

import (
	"context"
	"io/fs"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

// TestCheckpointIntoVolume makes one in the root of a new volume, where there is something
// already that is nobody's.
func TestCheckpointIntoVolume(t *testing.T) {
	disk, c := damagedDisk(t, 60)
	tree := open(t, small(disk))
	require.NoError(t, disk.MkdirAll("volume/lost+found"))
	require.NoError(t, disk.MkdirAll("volume/.snapshot"))
	require.NoError(t, disk.MkdirAll("used/letters"))
	require.NoError(t, tree.Checkpoint("volume"))
	err := tree.Checkpoint("used")
	require.ErrorIs(t, err, ErrInvalid)
	require.ErrorContains(t, err, "letters")
	require.NoError(t, tree.Close())
	c.restored(t, "volume", disk, "volume")
}

// TestBackupSharesNothing damages all tables of a backup, and of a checkpoint.
func TestBackupSharesNothing(t *testing.T) {
	for name, make := range map[string]func(*Tree) error{
		"backup":     func(tree *Tree) error { return tree.Backup(context.Background(), "copy") },
		"checkpoint": func(tree *Tree) error { return tree.Checkpoint("copy") },
	} {
		disk, c := damagedDisk(t, 60)
		tree := open(t, small(disk))
		require.NoError(t, make(tree))
		require.NoError(t, tree.Close())
		tables := filesOf(t, disk, "copy", ".table")
		require.NotEmpty(t, tables)
		for _, table := range tables {
			require.NoError(t, disk.Corrupt(table, 60, 1))
		}
		report, err := CheckFS(disk, "db")
		require.NoError(t, err)
		if name == "checkpoint" {
			require.NotEmpty(t, report.Problems, "its tables are those of the tree")
			continue
		}
		require.Empty(t, report.Problems)
		tree = open(t, small(disk))
		c.exactly(t, name, tree)
		require.NoError(t, tree.Close())
	}
}

// TestRestoreOfReadOnlyTables: those of somebody else may be read, and that is enough.
func TestRestoreOfReadOnlyTables(t *testing.T) {
	disk, c := checkpoint(t)
	tree, err := Open("copy", another(vfs.Faulty(disk, func(op vfs.Op) error {
		if op.Kind == vfs.OpOpenReadWrite && strings.HasSuffix(op.Name, ".table") {
			return fs.ErrPermission
		}
		return nil
	})))
	require.NoError(t, err)
	c.exactly(t, "read-only tables", tree)
	require.NoError(t, tree.Close())
}

// TestBackupLetsGo: a backup that takes long does not keep the tables that it has copied, when merges
// have replaced them.
func TestBackupLetsGo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, goOn := vfs.NewMem(1), make(chan struct{})
		var tables []string
		copies := 0
		o := small(vfs.Faulty(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpCreate && strings.HasPrefix(op.Name, "copy/") && strings.HasSuffix(op.Name, ".table") {
				if copies++; copies == len(tables) {
					<-goOn
				}
			}
			return nil
		}))
		o.pick = neverPick
		tree := open(t, o)
		c := content{}
		for i := range 3 {
			c = c.plus(fill(t, tree, 100*i, 100))
			require.NoError(t, tree.Flush())
		}
		tables = filesOf(t, disk, "db", ".table")
		done := make(chan error)
		go func() { done <- tree.Backup(t.Context(), "copy") }()
		synctest.Wait()
		require.NoError(t, tree.Compact(t.Context()))
		synctest.Wait()
		kept := slices.DeleteFunc(filesOf(t, disk, "db", ".table"), func(name string) bool { return !slices.Contains(tables, name) })
		close(goOn)
		require.NoError(t, <-done)
		require.NoError(t, tree.Close())
		require.Len(t, kept, 1)
		c.restored(t, "", disk, "copy")
	})
}

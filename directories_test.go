package kvstore

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNodeOutlastsChdir(t *testing.T) {
	ctx, home := t.Context(), t.TempDir()
	t.Chdir(home)
	db, err := Open("data", &Options{ColdDir: "cold", ColdBottom: true, Partitions: 4, MemoryBytes: 8 << 20})
	require.NoError(t, err)
	defer db.Close()
	_, err = Open("data", nil)
	require.ErrorIs(t, err, ErrLocked)
	require.NotContains(t, err.Error(), filepath.Base(filepath.Dir(home)), "errors name the directory as it was given")
	first, err := db.BackupIncremental(ctx, "backups", 2)
	require.NoError(t, err)

	elsewhere := t.TempDir()
	t.Chdir(elsewhere)
	_, err = db.Put(ctx, "key", []byte("value"))
	require.NoError(t, err)
	require.NoError(t, db.Checkpoint(ctx, filepath.Join(home, "checkpoint")))
	require.True(t, filepath.IsAbs(db.opts.ColdDir))
	_, err = db.PruneBackups(ctx, first.Dir, 1)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	strays, err := os.ReadDir(elsewhere)
	require.NoError(t, err)
	require.Empty(t, strays)

	t.Chdir(home)
	from := &RestoreFrom{Backups: []string{"backups"}}
	_, full := withFullNames("restored", &Options{RestoreFrom: from})
	require.True(t, filepath.IsAbs(full.RestoreFrom.Backups[0]))
	require.Equal(t, []string{"backups"}, from.Backups, "the caller's options are its own")
	db, err = Open("data", &Options{ColdDir: "cold", MemoryBytes: 8 << 20})
	require.NoError(t, err)
	defer db.Close()
	_, err = db.Get(ctx, "key")
	require.NoError(t, err)
}

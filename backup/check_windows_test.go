package backup_test

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
)

// A name with two slashes in front and one with backslashes lead to the same place in every call.
func TestNamesOfWindows(t *testing.T) {
	top := t.TempDir()
	slashed := func(name string) string { return "//?/" + filepath.ToSlash(filepath.Join(top, name)) }
	db, err := kvstore.Open(slashed("node"), nil)
	require.NoError(t, err)
	defer db.Close()
	_, err = db.Put(t.Context(), "greeting", []byte("hello"))
	require.NoError(t, err)

	require.ErrorIs(t, db.Backup(t.Context(), slashed(`node\data\copy`)), kvstore.ErrInvalid)
	made, err := db.BackupIncremental(t.Context(), slashed("series"), 1)
	require.NoError(t, err)
	_, err = db.PruneBackups(t.Context(), filepath.FromSlash(made.Dir), 1)
	require.NoError(t, err)
	require.DirExists(t, filepath.Join(top, "series"))
	_, err = db.BackupIncremental(t.Context(), filepath.Join(top, "series", "inside"), 1)
	require.ErrorIs(t, err, kvstore.ErrInvalid)

	_, err = backup.Check([]string{slashed("series")}, nil)
	require.NoError(t, err)
	require.NoError(t, kvstore.Restore(slashed("restored"), []string{slashed("series")}, nil))
	require.FileExists(t, filepath.Join(top, "restored", "data", "manifest"))
}

func TestArchiveOnAnAbsentDrive(t *testing.T) {
	for drive := 'Y'; drive > 'D'; drive-- {
		root := string(drive) + `:\`
		if present, _ := filepath.Glob(root); present != nil {
			continue
		}
		for _, dir := range []string{root, root + "archive", root + `kv\archive`} {
			_, err := kvstore.DirBucket(dir).List(t.Context(), "")
			require.Error(t, err, dir)
		}
		return
	}
	t.Skip("all drives are in use")
}

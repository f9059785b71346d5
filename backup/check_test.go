package backup_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/backup"
	"example.com/kvstore/lsm"
)

// The tests of whole clusters are in internal/backup/restore.
func TestCheckOfOneNode(t *testing.T) {
	ctx, home := t.Context(), t.TempDir()
	in := func(name string) string { return filepath.Join(home, name) }
	db, err := kvstore.Open(in("node"), &kvstore.Options{NodeID: "n", Cluster: "shop", Partitions: 8})
	require.NoError(t, err)
	defer db.Close()
	_, err = db.Put(ctx, "key", nil)
	require.NoError(t, err)
	began := time.Now()
	require.NoError(t, db.Backup(ctx, in("copy")))

	set, err := backup.Check([]string{in("copy"), in("copy") + "/"}, nil)
	require.NoError(t, err)
	require.Len(t, set.Copies, 1)
	require.WithinRange(t, set.AsOf, began, time.Now())
	require.Regexp(t, `copy +n +shop \(\w{8}\) +1 +20\S+ +8 +0\n`, set.String())

	require.Regexp(t, "^kvstore: invalid argument: the directory of a backup or checkpoint is not empty", db.Backup(ctx, in("copy")))

	note, err := os.ReadFile(in("copy/backup.json"))
	require.NoError(t, err)
	for _, damaged := range [][]byte{nil, note[:len(note)/2], []byte(`{"uid": "1"}`)} {
		require.NoError(t, os.WriteFile(in("copy/backup.json"), damaged, 0o600))
		_, err = backup.Check([]string{in("copy")}, nil)
		require.ErrorIs(t, err, kvstore.ErrCorrupt)
		require.ErrorContains(t, err, "backup.json")
		require.ErrorIs(t, kvstore.Restore(t.TempDir(), []string{in("copy")}, nil), kvstore.ErrCorrupt)
	}

	require.NoError(t, os.Remove(in("copy/backup.json")))
	require.NoError(t, os.Remove(in("copy/data/lock")))
	set, err = backup.Check([]string{in("copy")}, nil)
	require.NoError(t, err)
	require.True(t, set.Copies[0].Estimated)
	require.WithinDuration(t, began, set.AsOf, time.Minute)
	require.NoFileExists(t, in("copy/data/lock"))

	_, err = backup.Check([]string{in("node")}, nil)
	require.ErrorIs(t, err, kvstore.ErrLocked)
	require.NoError(t, db.Close())
	set, err = backup.Check([]string{in("node")}, nil)
	require.NoError(t, err)
	require.Equal(t, "n", set.Copies[0].NodeID)
	for _, dirs := range [][]string{nil, {""}, {in("nowhere")}, {in("node"), in("copy")}} {
		_, err = backup.Check(dirs, nil)
		require.ErrorIs(t, err, kvstore.ErrInvalid, dirs)
	}
}

// A backup has the cold tables in it. A stopped node is checked and restored with its ColdDir, which
// stays as it is.
func TestColdTables(t *testing.T) {
	ctx, home := t.Context(), t.TempDir()
	in := func(name string) string { return filepath.Join(home, name) }
	db, err := kvstore.Open(in("node"), &kvstore.Options{Partitions: 8})
	require.NoError(t, err)
	_, err = db.Put(ctx, "key", nil)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	tree, err := lsm.Open(in("node/data"), nil)
	require.NoError(t, err)
	require.NoError(t, errors.Join(tree.Compact(ctx), tree.Close()))
	tree, err = lsm.Open(in("node/data"), &lsm.Options{ColdDir: in("cold"), ColdAfter: time.Hour, Now: func() time.Time { return time.Now().Add(24 * time.Hour) }})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return tree.Metrics().ColdBytes > 0 }, time.Minute, 10*time.Millisecond)
	require.NoError(t, tree.Close())

	_, err = backup.Check([]string{in("node")}, nil)
	require.ErrorIs(t, err, kvstore.ErrInvalid)
	require.ErrorContains(t, kvstore.Restore(in("new"), []string{in("node")}, nil), "RestoreOptions.ColdDir")
	require.NoError(t, kvstore.Restore(in("new"), []string{in("node")}, &kvstore.RestoreOptions{ColdDir: in("cold")}))
	_, err = backup.Check([]string{in("node")}, &backup.Options{ColdDir: in("cold")})
	require.NoError(t, err)

	db, err = kvstore.Open(in("node"), &kvstore.Options{ColdDir: in("cold")})
	require.NoError(t, err)
	require.NoError(t, errors.Join(db.Backup(ctx, in("copy")), db.Close(), os.RemoveAll(in("cold"))))
	_, err = backup.Check([]string{in("copy")}, nil)
	require.NoError(t, err)
	for _, dir := range []string{"new", "copy"} {
		db, err = kvstore.Open(in(dir), nil)
		require.NoError(t, err)
		_, err = db.Get(ctx, "key")
		require.NoError(t, errors.Join(err, db.Close()), dir)
	}
}

package audit

import (
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
)

func TestFollowsAFile(t *testing.T) {
	var syncErr error
	var destroyed []string
	disk := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
		if op.Kind == vfs.OpSyncData {
			return syncErr
		}
		return nil
	})
	a := New(disk, func(name string) { destroyed = append(destroyed, name) })
	require.NoError(t, a.MkdirAll("db"))
	f, err := a.Create("db/a")
	require.NoError(t, err)
	defer f.Close()
	write := func(off int64) {
		_, err := f.WriteAt(make([]byte, 10), off)
		require.NoError(t, err)
	}

	write(0)
	write(10)
	require.Equal(t, Durability{AtRisk: ByteRange{0, 20}}, a.Durability("db/a"))
	require.NoError(t, f.SyncData())
	require.Equal(t, Durability{Synced: true}, a.Durability("db/a"))
	require.NoError(t, a.SyncDir("db/"))
	require.Equal(t, Durability{Synced: true, DirEntryDurable: true}, a.Durability("db/a"))

	write(20)
	syncErr = errors.New("the disk has failed")
	require.Error(t, f.SyncData())
	require.NoError(t, f.Sync())
	require.NoError(t, a.Rename("db/a", "db/b"))
	state, _ := DurabilityOf(f)
	require.Equal(t, Durability{AtRisk: ByteRange{20, 30}, Synced: true}, state, "a second sync cures nothing, and the new name is not durable")
	require.Equal(t, state, a.Durability("db/b"))

	require.NoError(t, a.Remove("db/b"))
	require.Equal(t, []string{"db/a", "db/a", "db/b", "db/b"}, destroyed)
}

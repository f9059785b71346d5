package nodetest

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/launch"
	"example.com/kvstore/lsm/vfs"
)

// TestOpenFilesStay runs a node where files that are open can be neither renamed nor removed:
// on Windows.
func TestOpenFilesStay(t *testing.T) {
	effort.Long(t)
	disk := vfs.Windows(vfs.NewMem(1))
	options := &kvstore.Options{FS: disk, MemoryBytes: 1 << 20}
	written := 0
	holds := func(db *kvstore.DB) {
		for i := range written {
			it, err := db.Get(ctx, fmt.Sprint("key", i))
			require.NoError(t, err)
			require.Len(t, it.Value, 1000)
		}
	}
	for start := range 3 {
		db := launch.Open(t, "node", options)
		launch.Ready(t, db)
		holds(db)
		for range 1000 {
			_, err := db.Put(ctx, fmt.Sprint("key", written), make([]byte, 1000))
			require.NoError(t, err)
			written++
		}
		require.NoError(t, db.Checkpoint(ctx, fmt.Sprint("copy", start)))
		require.NoError(t, db.Backup(ctx, fmt.Sprint("backup", start)))
		holds(db)
		require.NoError(t, db.Close())
	}
	for _, dir := range []string{"copy2", "backup2"} {
		db := launch.Open(t, dir, options)
		launch.Ready(t, db)
		holds(db)
		require.NoError(t, db.Close())
	}
}

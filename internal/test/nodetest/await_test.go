//go:build system || invariants

package nodetest

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/lsm/vfs"
)

// TestCloseSaysWhatItWaitsFor closes a node while a disk does not answer a backup.
func TestCloseSaysWhatItWaitsFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder // synctest.Wait is between writing and reading
		answers := make(chan struct{})
		db, err := kvstore.Open("node", &kvstore.Options{
			Logger: slog.New(slog.NewTextHandler(&log, nil)),
			FS: vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
				if strings.HasPrefix(op.Name, "backup/") && op.Kind == vfs.OpSync {
					<-answers
				}
				return nil
			}),
		})
		require.NoError(t, err)
		require.NoError(t, db.Ready(ctx))
		made, closed := make(chan error, 1), make(chan error, 1)
		go func() { made <- db.Backup(ctx, "backup") }()
		synctest.Wait()
		go func() { closed <- db.Close() }()
		time.Sleep(10 * time.Second)
		synctest.Wait()
		require.Contains(t, log.String(), "Close waits")
		require.Contains(t, log.String(), "Backup")
		close(answers)
		require.NoError(t, <-closed)
		<-made
	})
}

package kvstore_test

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/lsm/vfs"
)

// TestCloseAfterDiskFault: Close reports a disk error only if it has not passed, and is quick in both cases.
func TestCloseAfterDiskFault(t *testing.T) {
	for _, suffix := range []string{".log", ".table"} {
		for _, passes := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s/passes=%t", suffix, passes), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					var broken atomic.Bool
					disk := vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
						opens := op.Kind == vfs.OpCreate || op.Kind == vfs.OpOpenReadWrite
						if broken.Load() && opens && strings.HasSuffix(op.Name, suffix) {
							return syscall.EACCES
						}
						return nil
					})
					db, err := kvstore.Open("/node", &kvstore.Options{FS: disk, MemoryBytes: 8 << 20, Logger: slog.New(slog.DiscardHandler)})
					require.NoError(t, err)
					broken.Store(true)
					value := make([]byte, 2000)
					random := rand.NewChaCha8([32]byte{})
					for i := 0; err == nil; i++ {
						random.Read(value)
						_, err = db.Put(t.Context(), fmt.Sprint("k", i), value)
					}
					synctest.Wait()
					broken.Store(!passes)
					began := time.Now()
					err = db.Close()
					require.Less(t, time.Since(began), time.Second)
					if passes {
						require.NoError(t, err)
					} else {
						require.ErrorIs(t, err, kvstore.ErrReadOnly)
					}
				})
			})
		}
	}
}

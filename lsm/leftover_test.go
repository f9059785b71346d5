package lsm

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/lsm/vfs/vfstest"
)

// TestFilesThatCannotBeRemoved has another program hold every table and segment, as on Windows. Writes,
// merges, Close and Open go on, and the files go once they are free.
func TestFilesThatCannotBeRemoved(t *testing.T) {
	for name, refused := range map[string]vfs.Kind{"no rename": vfs.OpRename, "no writing": vfs.OpOpenReadWrite} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk, c := vfs.NewMem(1), content{}
				var held atomic.Bool
				held.Store(true)
				var log bytes.Buffer
				o := small(vfs.Faulty(disk, func(op vfs.Op) error {
					ofData := strings.HasSuffix(op.Name, ".table") || strings.HasSuffix(op.Name, ".log")
					if held.Load() && ofData && (op.Kind == vfs.OpRemove || op.Kind == refused) {
						return vfstest.ErrSharing
					}
					return nil
				}))
				o.Logger = slog.New(slog.NewTextHandler(&log, nil))
				work := func(from int) *Tree {
					log.Reset()
					tree := open(t, o)
					for i := range 8 {
						c = c.plus(fill(t, tree, from+10*i, 20))
						require.NoError(t, tree.Compact(context.Background()))
					}
					time.Sleep(time.Minute)
					return tree
				}
				require.NoError(t, work(0).Close())
				require.Equal(t, 1, strings.Count(log.String(), "cannot be removed"), log.String())

				tree := work(100)
				defer tree.Close()
				require.Greater(t, len(filesOf(t, disk, "db", ".table")), 8)
				held.Store(false)
				time.Sleep(2 * samplingInterval)
				requireTidy(t, "free again", disk)
				c.exactly(t, "free again", tree)

				rebooted := open(t, small(disk.Strict()))
				defer rebooted.Close()
				c.exactly(t, "rebooted", rebooted)
			})
		})
	}
}

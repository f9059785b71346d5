package lsm

import (
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/lsm/vfs/vfstest"
)

// TestNoRoomForSegment: where there is no room for the next segment of the log, or no file
// descriptor, the one in use grows. Not every group looks for another.
func TestNoRoomForSegment(t *testing.T) {
	for _, errno := range []error{syscall.ENOSPC, syscall.EMFILE} {
		synctest.Test(t, func(t *testing.T) {
			var lacks atomic.Bool
			var tries atomic.Int64
			o := &Options{FS: vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
				if !lacks.Load() || !strings.HasSuffix(op.Name, ".log") {
					return nil
				}
				if op.Kind == vfs.OpCreate {
					tries.Add(1)
				}
				if op.Kind == vfs.OpAllocate && errno == syscall.ENOSPC || op.Kind == vfs.OpCreate && errno == syscall.EMFILE {
					return errno
				}
				return nil
			}), MemtableBytes: 16 << 20}
			tree := open(t, o)
			synctest.Wait()
			lacks.Store(true)
			c := content{}
			for i := range 3000 {
				v := string(make([]byte, 1000))
				if i > 2500 {
					v = "v"
				}
				require.NoError(t, tree.Put(key(i), []byte(v)))
				c[string(key(i))] = v
			}
			require.Less(t, tries.Load(), int64(20), "%v", errno)
			lacks.Store(false)
			c.exactly(t, "written", tree)
			require.NoError(t, tree.Close())
		})
	}
}

// TestReserveOnNearlyFullVolume: where the reserve cannot grow well ahead it grows in steps. Not
// every group asks for space: a file system may take all there is before it refuses.
func TestReserveOnNearlyFullVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		var allocations atomic.Int64
		o := &Options{MemtableBytes: 16 << 20, FS: vfs.Faulty(disk, func(op vfs.Op) error {
			if op.Kind == vfs.OpAllocate && path.Base(op.Name) == base.ReserveName {
				allocations.Add(1)
			}
			return nil
		})}
		tree := open(t, o)
		put := func(from, n int) {
			for i := range n {
				require.NoError(t, tree.Put(key(from+i), make([]byte, 1000)))
				synctest.Wait()
			}
		}
		put(0, 1500)
		disk.SetCapacity(disk.Used() + 5<<20)
		allocations.Store(0)
		put(1500, 1500)
		require.Less(t, allocations.Load(), int64(30))
		require.GreaterOrEqual(t, tree.space.reserve.covers.Load(), tree.largestMemtableSize())
		disk.SetCapacity(1 << 40)
		require.NoError(t, tree.Close())
	})
}

// TestAsyncReserveGrowsInSteps: the room for the log's buffer does not make each step tiny.
func TestAsyncReserveGrowsInSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ops vfstest.Tally
		tree := open(t, &Options{MemtableBytes: 16 << 20, LogBufferBytes: 4 << 20, Sync: SyncNever, FS: vfs.Faulty(vfs.NewMem(1), ops.Note)})
		for i := range 2000 {
			require.NoError(t, tree.Put(key(i), make([]byte, 1000)))
			synctest.Wait()
		}
		require.Less(t, ops.Count(func(k vfs.Kind) bool { return k == vfs.OpAllocate }), 15)
		require.NoError(t, tree.Close())
	})
}

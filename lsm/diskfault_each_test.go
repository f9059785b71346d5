package lsm

import (
	"fmt"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/lsm/vfs"
)

// A faultScene is a tree in which a flush and a compaction meet a fault.
type faultScene struct {
	name string
	// hasColdDir makes compactions write to a cold directory.
	hasColdDir bool
	// hasBadBlock makes a compaction quarantine one of its inputs.
	hasBadBlock bool
}

// TestEachFailedOperationPasses fails each file operation of a flush and a compaction in turn. The tree must resume
// without being reopened. TestFinalDiskFault has the one exception, the sync of the directory.
func TestEachFailedOperationPasses(t *testing.T) {
	effort.SkipInQuickRun(t)
	scenes := []faultScene{{name: "plain"}, {name: "cold", hasColdDir: true}, {name: "quarantine", hasBadBlock: true}}
	for _, scene := range scenes {
		for kind := vfs.OpCreate; kind <= vfs.OpSize; kind++ {
			faults := []error{syscall.EIO}
			switch kind {
			case vfs.OpSyncDir:
				continue
			case vfs.OpCreate, vfs.OpOpen:
				faults = append(faults, syscall.ENOENT)
			}
			t.Run(fmt.Sprint(scene.name, "/", kind), func(t *testing.T) {
				for _, fault := range faults {
					n := 0
					for scene.failOperation(t, func(op vfs.Op) bool { return op.Kind == kind }, n, fault) {
						n++
					}
					t.Logf("%d operations failed with %v", n, fault)
				}
			})
		}
	}
}

// TestCorruptNewTableIsWrittenAgain loses the writes of a table, which the flush notices when it loads the index.
func TestCorruptNewTableIsWrittenAgain(t *testing.T) {
	isTableWrite := func(op vfs.Op) bool { return op.Kind == vfs.OpWrite && isTable(op) }
	require.True(t, faultScene{}.failOperation(t, isTableWrite, 0, vfs.ErrLost))
}

// TestFailedCloseOfSpareDescriptor opens a table that another reader has just opened.
func TestFailedCloseOfSpareDescriptor(t *testing.T) {
	var isBroken atomic.Bool
	tree := open(t, small(vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
		if op.Kind == vfs.OpClose && isTable(op) && isBroken.Load() {
			return syscall.EIO
		}
		return nil
	})))
	fill(t, tree, 0, 10)
	require.NoError(t, tree.Flush())
	v := tree.acquireVersion(0)
	isBroken.Store(true)
	for f := range v.tables() {
		file, err := f.openFile(0)
		require.NoError(t, err)
		require.NoError(t, file.release())
	}
	isBroken.Store(false)
	tree.releaseVersion(v, 0)
	require.NoError(t, tree.Close())
}

// TestTableOfUnknownSizeIsKept fails every fstat of an intact table for longer than a reread takes to come.
func TestTableOfUnknownSizeIsKept(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var isBroken atomic.Bool
		o := small(vfs.Faulty(vfs.NewMem(1), func(op vfs.Op) error {
			if op.Kind == vfs.OpSize && isTable(op) && isBroken.Load() {
				return syscall.EIO
			}
			return nil
		}))
		o.Isolate = true
		tree := open(t, o)
		acked := fill(t, tree, 0, 20)
		require.NoError(t, tree.Flush())
		require.NoError(t, tree.Close())
		isBroken.Store(true)
		tree = open(t, o)
		defer tree.Close()
		require.Error(t, tree.Scrub(t.Context()))
		time.Sleep(3 * rereadDelay)
		isBroken.Store(false)
		time.Sleep(2 * maxRereadDelay)
		require.Empty(t, tree.Damaged())
		require.Zero(t, acked.truthful(t, "after the fault", tree))
	})
}

// failOperation fails the nth matching operation, and checks that the tree recovers. It reports whether there was one.
func (s faultScene) failOperation(t *testing.T, matches func(vfs.Op) bool, n int, fault error) (wasReached bool) {
	synctest.Test(t, func(t *testing.T) {
		disk := vfs.NewMem(1)
		options := func(fsys vfs.FS) *Options {
			o := small(fsys)
			o.pick = neverPick
			o.Slices = 1
			o.Isolate = s.hasBadBlock
			if s.hasColdDir {
				o.ColdDir = "cold"
				o.ColdBottom = true
			}
			return o
		}
		// The first table is written before a restart, so that the compaction has to open it.
		tree := open(t, options(disk))
		acked := fill(t, tree, 0, 20)
		require.NoError(t, tree.Flush())
		require.NoError(t, tree.Close())
		if s.hasBadBlock {
			tree = open(t, options(disk))
			acked = fill(t, tree, 0, 500)
			require.NoError(t, tree.Compact(t.Context()))
			require.NoError(t, tree.Close())
			require.NoError(t, disk.Corrupt(filesOf(t, disk, "db", ".table")[0], 100, 1))
		}

		var isArmed atomic.Bool
		var seen atomic.Int64
		var failed atomic.Pointer[vfs.Op]
		tree = open(t, options(vfs.Faulty(disk, func(op vfs.Op) error {
			if !isArmed.Load() || !matches(op) {
				return nil
			}
			i := int(seen.Add(1)) - 1
			// A read is repeated at once, and counts only if it fails twice.
			if i == n || (i == n+1 && op.Kind == vfs.OpRead) {
				failed.Store(&op)
				return fault
			}
			return nil
		})))
		defer tree.Close()
		acked = acked.plus(fill(t, tree, 1000, 20))
		synctest.Wait()
		isArmed.Store(true)
		// These calls may report the fault.
		_ = tree.Flush()
		_ = tree.Compact(t.Context())
		synctest.Wait()
		isArmed.Store(false)
		wasReached = failed.Load() != nil

		time.Sleep(2 * rereadDelay)
		at := fmt.Sprintf("after %v in %v", fault, failed.Load())
		require.NoError(t, tree.failure(), at)
		require.False(t, tree.Refuses(), at)
		acked = acked.plus(fill(t, tree, 2000, 1))
		require.NoError(t, tree.Compact(t.Context()), at)
		afterCut := open(t, options(disk.Strict()))
		defer afterCut.Close()
		for _, tree := range []*Tree{tree, afterCut} {
			refused := acked.truthful(t, at, tree)
			require.Equal(t, s.hasBadBlock, refused > 0, at)
			require.Less(t, refused, len(acked)-21, at)
		}
	})
	return wasReached
}

//go:build system || invariants

package liveness

import (
	"cmp"
	"io/fs"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// A diskFilter runs before each operation on a sick node's disk, and may delay or fail it.
type diskFilter func(vfs.Op) error

func (w *world) filterDisk(node int, filter diskFilter) (end func()) {
	w.diskFilters[node].Store(&filter)
	return func() { w.diskFilters[node].Store(nil) }
}

func failingDisk(fault kvtest.DiskFault) Fault {
	begin := func(w *world, node int) func() {
		w.FailDisk(node, fault)
		return func() { w.FailDisk(node, kvtest.DiskHealthy) }
	}
	return Fault{Name: fault.String(), strikes: anywhere, begin: begin}
}

func unwritableDisk(fault kvtest.DiskFault) Fault {
	f := failingDisk(fault)
	f.blocksWrites = true
	return f
}

func fillDisk(w *world, node int) func() {
	disk := w.Node(node).Disk()
	disk.SetCapacity(0)
	return func() { disk.SetCapacity(1 << 40) }
}

func slowSyncs(w *world, node int) func() {
	w.SlowDisk(node, 2*time.Second)
	return func() { w.SlowDisk(node, 0) }
}

func slowReads(w *world, node int) func() {
	return w.filterDisk(node, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead {
			time.Sleep(2 * time.Second)
		}
		return nil
	})
}

const coldDir = "/cold"

// useColdVolume keeps most data on a second volume.
func useColdVolume(o *kvstore.Options) {
	o.ColdDir = coldDir
	o.ColdAfter = time.Second
	o.ColdBottom = true
}

func (w *world) filterColdVolume(node int, filter diskFilter) (end func()) {
	require.NotEmpty(w.T, w.findFiles(node, coldDir, ".table"), "no table is cold")
	return w.filterDisk(node, func(op vfs.Op) error {
		if strings.HasPrefix(op.Name, coldDir) && op.Kind != vfs.OpClose {
			return filter(op)
		}
		return nil
	})
}

// detachColdVolume lets the volume's directories still be listed, because the kernel has cached them.
func detachColdVolume(w *world, node int) func() {
	return w.filterColdVolume(node, func(op vfs.Op) error {
		if op.Kind == vfs.OpList || op.Kind == vfs.OpStat {
			return nil
		}
		return syscall.EIO
	})
}

// unmountColdVolume makes the volume's names disappear, and its open files fail.
func unmountColdVolume(w *world, node int) func() {
	return w.filterColdVolume(node, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead || op.Kind == vfs.OpWrite || op.Kind.Syncs() {
			return syscall.EIO
		}
		return fs.ErrNotExist
	})
}

// hangColdVolume acts like a hard NFS mount whose server is away.
func hangColdVolume(w *world, node int) func() {
	back := make(chan struct{})
	end := w.filterColdVolume(node, func(vfs.Op) error {
		<-back
		return nil
	})
	return func() {
		end()
		close(back)
	}
}

// deleteFiles returns a fault that acts like a clean-up job.
func deleteFiles(suffix string) func(*world, int) func() {
	return func(w *world, node int) func() {
		names := w.findFiles(node, "/node", suffix)
		require.NotEmpty(w.T, names)
		for _, name := range names {
			require.NoError(w.T, w.Node(node).Disk().Remove(name))
		}
		return func() {}
	}
}

// badSectorsReplacedWithin is how long a node may take to meet bad sectors, and to replace their table.
const badSectorsReplacedWithin = 2 * time.Minute

// breakSectors permanently fails the reads of half of the largest table. With a single sector, too few calls would be
// affected to break any rule.
func breakSectors(w *world, node int) func() {
	size := func(name string) int64 {
		info, err := w.Node(node).Disk().Stat(name)
		require.NoError(w.T, err)
		return info.Size
	}
	table := slices.MaxFunc(sim.TableFilePaths(w.Cluster, node), func(a, b string) int { return cmp.Compare(size(a), size(b)) })
	from := size(table) / 4
	to := 3 * from
	var wasMet atomic.Bool
	w.filterDisk(node, func(op vfs.Op) error {
		if op.Kind != vfs.OpRead || op.Name != table || op.Off >= to || op.Off+op.Len <= from {
			return nil
		}
		wasMet.Store(true)
		return syscall.EIO
	})
	return func() {
		if w.Lasts > adaptsWithin {
			assert.True(w.T, wasMet.Load(), "no call has needed the bad sectors")
		}
		if w.Lasts > badSectorsReplacedWithin && len(w.findFiles(node, "/node", ".damaged")) == 0 {
			w.T.Errorf("BROKEN recovery: the table with bad sectors is still in use")
		}
	}
}

func corruptTable(w *world, node int) func() {
	sim.CorruptFile(w.Cluster, node, sim.TableFilePaths(w.Cluster, node)[0])
	return func() {}
}

// findFiles returns the paths of a node's files below dir whose names end in suffix.
func (w *world) findFiles(node int, dir, suffix string) (paths []string) {
	names, _ := w.Node(node).Disk().List(dir) // A file has no entries.
	for _, name := range names {
		name = path.Join(dir, name)
		if strings.HasSuffix(name, suffix) {
			paths = append(paths, name)
		}
		paths = append(paths, w.findFiles(node, name, suffix)...)
	}
	return paths
}

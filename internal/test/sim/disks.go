package sim

import (
	"archive/zip"
	"errors"
	"io/fs"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// A FaultyDisk injects disk faults. Writes fail while Full is set, and syncs fail while Broken is set.
type FaultyDisk struct{ Full, Broken atomic.Bool }

// InjectedError returns the injected error for op, if any. Pass it to vfs.Faulty.
func (s *FaultyDisk) InjectedError(op vfs.Op) error {
	switch {
	case s.Full.Load() && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpAllocate || op.Kind == vfs.OpCreate):
		return vfs.ErrNoSpace
	case s.Broken.Load() && op.Kind.Syncs():
		return ErrDisk
	}
	return nil
}

// ConfigureNode returns a function for kvtest.Options.Configure that injects s's faults into the node with index
// faultyNode.
func (s *FaultyDisk) ConfigureNode(faultyNode int) func(int, *kvstore.Options) {
	return func(j int, o *kvstore.Options) {
		if faultyNode == j {
			o.FS = vfs.Faulty(o.FS, s.InjectedError)
		}
	}
}

// ErrDisk is the I/O error that tests inject to make a file sync fail.
var ErrDisk = errors.New("input/output error")

// DelayTableReads delays every read of a table file by the current value of d, in nanoseconds.
func DelayTableReads(o *kvstore.Options, d *atomic.Int64) {
	o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
			time.Sleep(time.Duration(d.Load()))
		}
		return nil
	})
}

// RestartWithEmptyDisk restarts node i with an empty disk.
func RestartWithEmptyDisk(c *kvtest.Cluster, i int) {
	c.T.Helper()
	if c.Node(i).Runs() {
		c.Crash(i)
	}
	c.LoseDisk(i)
	c.Restart(i)
}

// TableFilePaths returns the paths of a node's table files.
func TableFilePaths(c *kvtest.Cluster, node int) (names []string) {
	c.T.Helper()
	dir := probe.DataDir("/node")
	all, err := c.Node(node).Disk().List(dir)
	require.NoError(c.T, err)
	for _, name := range all {
		if strings.HasSuffix(name, ".table") {
			names = append(names, path.Join(dir, name))
		}
	}
	return names
}

// Flush flushes the memtables of the given nodes.
func Flush(c *kvtest.Cluster, nodes ...int) {
	c.T.Helper()
	for _, i := range nodes {
		require.NoError(c.T, probe.Flush(c.Node(i).DB()))
	}
}

// ThrottleReads returns a file system that limits reads of table files to bytesPerSecond while slow returns true.
func ThrottleReads(fs vfs.FS, bytesPerSecond int64, slow func() bool) vfs.FS {
	return vfs.Faulty(fs, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") && slow() {
			time.Sleep(time.Duration(op.Len) * time.Second / time.Duration(bytesPerSecond))
		}
		return nil
	})
}

// CorruptFile flips a bit in every 32 bytes of a file.
func CorruptFile(c *kvtest.Cluster, node int, name string) {
	c.T.Helper()
	disk := c.Node(node).Disk()
	size := int64(len(ReadFile(c, disk, name)))
	for off := int64(0); off < size; off += 32 {
		require.NoError(c.T, disk.Corrupt(name, off, 1<<(off/32%8)))
	}
}

// ReadFile returns the contents of a file on a simulated disk.
func ReadFile(c *kvtest.Cluster, disk *vfs.Mem, name string) []byte {
	c.T.Helper()
	f, err := disk.Open(name)
	require.NoError(c.T, err)
	size, err := f.Size()
	require.NoError(c.T, err)
	text := make([]byte, size)
	_, err = f.ReadAt(text, 0)
	require.NoError(c.T, err)
	require.NoError(c.T, f.Close())
	return text
}

// FillAllNodesWithSameKeys stores the same keys on every node and compacts them into tables.
func FillAllNodesWithSameKeys(c *kvtest.Cluster, keys int) {
	c.T.Helper()
	now := time.Now()
	for _, n := range c.Nodes() {
		require.NoError(c.T, probe.FillEngine(n.DB(), now, keys, 100, func(_ int, stamp uint64) uint64 { return stamp }))
		require.NoError(c.T, probe.Compact(n.DB()))
	}
}

// A ThrottledDisk serves a limited number of reads and syncs per second, in arrival order, like a cloud volume.
type ThrottledDisk struct {
	mu struct {
		sync.Mutex
		iops int // 0 means unlimited
		// busyUntil is when all queued operations will have completed.
		busyUntil time.Time
	}
}

// SetIOPS sets the limit on operations per second. Zero removes the limit.
func (d *ThrottledDisk) SetIOPS(iops int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.iops = iops
}

// WrapFileSystem replaces o.FS with a file system whose reads and syncs are subject to d's IOPS limit.
func (d *ThrottledDisk) WrapFileSystem(o *kvstore.Options) {
	o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead || op.Kind.Syncs() {
			time.Sleep(d.enqueue())
		}
		return nil
	})
}

// QueueDelay returns how long the disk needs to complete the queued operations.
func (d *ThrottledDisk) QueueDelay() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return max(time.Until(d.mu.busyUntil), 0)
}

// enqueue queues one operation and returns the time until it completes.
func (d *ThrottledDisk) enqueue() (untilComplete time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.iops == 0 {
		return 0
	}
	wait := max(time.Until(d.mu.busyUntil), 0) + time.Second/time.Duration(d.mu.iops)
	d.mu.busyUntil = time.Now().Add(wait)
	return wait
}

// LoadDisks fills the empty disks of a stopped cluster from a zip file, which has a directory for each node's ID.
func LoadDisks(c *kvtest.Cluster, name string) {
	r, err := zip.OpenReader(name)
	require.NoError(c.T, err)
	defer r.Close()
	for _, n := range c.Nodes() {
		for _, f := range r.File {
			if name, ok := strings.CutPrefix(f.Name, n.ID()+"/"); ok {
				content, err := fs.ReadFile(r, f.Name)
				require.NoError(c.T, err)
				WriteFile(c.T, n.Disk(), name, content)
			}
		}
	}
}

// WriteFile creates a file and its directory.
func WriteFile(t testing.TB, disk vfs.FS, name string, content []byte) {
	require.NoError(t, disk.MkdirAll(path.Dir(name)))
	f, err := disk.Create(name)
	require.NoError(t, err)
	_, err = f.WriteAt(content, 0)
	require.NoError(t, err)
	require.NoError(t, f.Close())
}

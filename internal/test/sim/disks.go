package sim

import (
	"errors"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/nodetest/probe"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// A SickDisk is full, or fails to sync, while it is told to.
type SickDisk struct{ Full, Broken atomic.Bool }

func (s *SickDisk) Hook(op vfs.Op) error {
	switch {
	case s.Full.Load() && (op.Kind == vfs.OpWrite || op.Kind == vfs.OpAllocate || op.Kind == vfs.OpCreate):
		return vfs.ErrNoSpace
	case s.Broken.Load() && op.Kind.Syncs():
		return ErrDisk
	}
	return nil
}

// Disk puts the sickness into node i of a simulated cluster.
func (s *SickDisk) Disk(i int) func(int, *kvstore.Options) {
	return func(j int, o *kvstore.Options) {
		if i == j {
			o.FS = vfs.Faulty(o.FS, s.Hook)
		}
	}
}

// ErrDisk is the error of a sync that fails.
var ErrDisk = errors.New("input/output error")

// SlowReads has every read of a table take d, once the node is told so.
func SlowReads(o *kvstore.Options, d *atomic.Int64) {
	o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") {
			time.Sleep(time.Duration(d.Load()))
		}
		return nil
	})
}

// LoseDisk has node i start with an empty disk.
func LoseDisk(c *kvtest.Cluster, i int) {
	c.T.Helper()
	if c.Node(i).Runs() {
		c.Crash(i)
	}
	c.LoseDisk(i)
	c.Restart(i)
}

// Tables are the names of a node's table files.
func Tables(c *kvtest.Cluster, node int) (names []string) {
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

// Flush brings all that the nodes hold to tables.
func Flush(c *kvtest.Cluster, nodes ...int) {
	c.T.Helper()
	for _, i := range nodes {
		require.NoError(c.T, probe.Flush(c.Node(i).DB()))
	}
}

// ThrottleReads has a file system read tables at so many bytes a second, whenever slow says so.
func ThrottleReads(fs vfs.FS, bytesPerSecond int64, slow func() bool) vfs.FS {
	return vfs.Faulty(fs, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.HasSuffix(op.Name, ".table") && slow() {
			time.Sleep(time.Duration(op.Len) * time.Second / time.Duration(bytesPerSecond))
		}
		return nil
	})
}

// Rot flips a bit in every 32 bytes of a file.
func Rot(c *kvtest.Cluster, node int, name string) {
	c.T.Helper()
	disk := c.Node(node).Disk()
	size := int64(len(ReadFile(c, disk, name)))
	for off := int64(0); off < size; off += 32 {
		require.NoError(c.T, disk.Corrupt(name, off, 1<<(off/32%8)))
	}
}

// ReadFile gives a file of a disk.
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

// sameTables gives all nodes the same keys, in tables.
func SameTables(c *kvtest.Cluster, keys int) {
	c.T.Helper()
	now := time.Now()
	for _, n := range c.Nodes() {
		require.NoError(c.T, probe.Fill(n.DB(), now, keys, 100, func(_ int, stamp uint64) uint64 { return stamp }))
		require.NoError(c.T, probe.Compact(n.DB()))
	}
}

// A ThrottledDisk serves so many reads and syncs a second, in the order in which they come, as a cloud volume does.
type ThrottledDisk struct {
	mu struct {
		sync.Mutex
		iops      int       // 0 is any number
		busyUntil time.Time // when all that has come is served
	}
}

// SetIOPS changes the limit. 0 lifts it.
func (d *ThrottledDisk) SetIOPS(iops int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.iops = iops
}

// Wrap puts the limit before the file system of a node.
func (d *ThrottledDisk) Wrap(o *kvstore.Options) {
	o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
		if op.Kind == vfs.OpRead || op.Kind.Syncs() {
			time.Sleep(d.enqueue())
		}
		return nil
	})
}

// Queue is how long the disk needs for what has come.
func (d *ThrottledDisk) Queue() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	return max(time.Until(d.mu.busyUntil), 0)
}

// enqueue gives how long an operation takes that comes now.
func (d *ThrottledDisk) enqueue() time.Duration {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.iops == 0 {
		return 0
	}
	wait := max(time.Until(d.mu.busyUntil), 0) + time.Second/time.Duration(d.mu.iops)
	d.mu.busyUntil = time.Now().Add(wait)
	return wait
}

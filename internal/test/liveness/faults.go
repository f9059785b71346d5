//go:build system || invariants

package liveness

import (
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// A Fault is something that can go wrong with a node's disk, links or clock.
type Fault struct {
	Name string
	// strikes lists the scopes in which a store can be expected to survive the fault.
	strikes []Scope
	// blocksWrites is set if the disk accepts no values while the fault lasts.
	blocksWrites bool
	// needsRestart is set if the fault makes the write-ahead log fail.
	needsRestart bool
	// recursWhenIdle makes the fault strike again after the last call, since further writes would hide its damage.
	recursWhenIdle bool
	// configure, if not nil, changes each node's options.
	configure func(w *world, node int, o *kvstore.Options)
	// begin injects the fault into one node, and returns a function that ends it.
	begin func(w *world, node int) (end func())
}

var (
	anywhere  = []Scope{OneNode, AllNodes, SingleNode}
	inCluster = []Scope{OneNode, AllNodes}
)

// faults is the table's first dimension.
var faults = []Fault{
	unwritableDisk(kvtest.DiskReadOnly),
	unwritableDisk(kvtest.DiskOverQuota),
	unwritableDisk(kvtest.DiskFailed),
	unwritableDisk(kvtest.DiskFailedSyncs),
	unwritableDisk(kvtest.DiskHung),
	{Name: "full disk", strikes: anywhere, blocksWrites: true, begin: fillDisk},
	failingDisk(kvtest.DiskUnreadable),
	failingDisk(kvtest.DiskNoNewFiles),
	failingDisk(kvtest.DiskNoDescriptors),
	{Name: "slow syncs", strikes: anywhere, begin: slowSyncs},
	{Name: "cold volume away", strikes: anywhere, configure: useColdVolume, begin: detachColdVolume},
	{Name: "deleted logs", strikes: anywhere, recursWhenIdle: true, begin: deleteLogs},
	{Name: "corrupt table", strikes: []Scope{OneNode}, begin: corruptTable},

	{Name: "cut off", strikes: anywhere, begin: cutOff},
	{Name: "cut off from members", strikes: inCluster, begin: cutOffFromMembers},
	{Name: "cut off from clients", strikes: anywhere, begin: cutOffFromClients},
	{Name: "cannot send", strikes: []Scope{OneNode}, begin: cutOutgoingLinks},
	{Name: "cannot receive", strikes: []Scope{OneNode}, begin: cutIncomingLinks},
	{Name: "one link cut", strikes: inCluster, begin: cutLinkToNextNode},
	{Name: "slow link", strikes: inCluster, begin: degradeLinks(kvtest.Link{Delay: 40 * time.Millisecond})},
	{Name: "thin link", strikes: inCluster, begin: degradeLinks(kvtest.Link{BytesPerSecond: 10_000_000 / 8})},

	{Name: "clock ahead", strikes: anywhere, begin: stepClock(time.Hour)},
	{Name: "clock behind", strikes: anywhere, begin: stepClock(-time.Hour)},
	{Name: "clock drifts", strikes: anywhere, begin: driftClock},
}

// FaultNamed returns a fault of the table.
func FaultNamed(name string) Fault {
	return faults[slices.IndexFunc(faults, func(f Fault) bool { return f.Name == name })]
}

func failingDisk(fault kvtest.DiskFault) Fault {
	begin := func(w *world, node int) func() {
		w.FailDisk(node, fault)
		return func() { w.FailDisk(node, kvtest.DiskHealthy) }
	}
	return Fault{Name: fault.String(), strikes: anywhere, needsRestart: fault.NeedsRestart(), begin: begin}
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

const coldDir = "/cold"

// useColdVolume keeps most data on a second volume. While that volume is away, its directories can still be listed,
// because the kernel has cached them.
func useColdVolume(w *world, node int, o *kvstore.Options) {
	o.ColdDir = coldDir
	o.ColdAfter = time.Second
	o.ColdBottom = true
	o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error {
		isCached := op.Kind == vfs.OpList || op.Kind == vfs.OpStat || op.Kind == vfs.OpClose
		if w.isColdVolumeAway[node].Load() && strings.HasPrefix(op.Name, coldDir) && !isCached {
			return syscall.EIO
		}
		return nil
	})
}

func detachColdVolume(w *world, node int) func() {
	require.NotEmpty(w.T, w.findFiles(node, coldDir, ".table"), "no table is cold")
	w.isColdVolumeAway[node].Store(true)
	return func() { w.isColdVolumeAway[node].Store(false) }
}

// deleteLogs acts like a clean-up job that takes the write-ahead log for a text log.
func deleteLogs(w *world, node int) func() {
	logs := w.findFiles(node, "/node", ".log")
	require.NotEmpty(w.T, logs)
	for _, name := range logs {
		require.NoError(w.T, w.Node(node).Disk().Remove(name))
	}
	return func() {}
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

func cutOff(w *world, node int) func() {
	w.CutClients(node)
	return cutOffFromMembers(w, node)
}

func cutOffFromMembers(w *world, node int) func() {
	cutOutgoingLinks(w, node)
	return cutIncomingLinks(w, node)
}

func cutOffFromClients(w *world, node int) func() {
	w.CutClients(node)
	return w.Heal
}

func cutOutgoingLinks(w *world, node int) func() {
	for other := range w.Nodes() {
		if other != node {
			w.Cut(node, other)
		}
	}
	return w.Heal
}

func cutIncomingLinks(w *world, node int) func() {
	for other := range w.Nodes() {
		if other != node {
			w.Cut(other, node)
		}
	}
	return w.Heal
}

func cutLinkToNextNode(w *world, node int) func() {
	next := (node + 1) % len(w.Nodes())
	w.Cut(node, next)
	w.Cut(next, node)
	return w.Heal
}

// degradeLinks returns a fault that gives all links between a node and the other members the given properties.
func degradeLinks(link kvtest.Link) func(*world, int) func() {
	return func(w *world, node int) func() {
		own := link
		own.Name = w.Node(node).ID()
		w.links[node].Store(&own)
		return func() { w.links[node].Store(nil) }
	}
}

func stepClock(by time.Duration) func(*world, int) func() {
	return func(w *world, node int) func() {
		w.Skew(node, by)
		return func() { w.Skew(node, 0) }
	}
}

// driftClock lets a fast clock pass MaxClockOffset gradually. It does so after 4 s, which leaves the node time to notice
// before calls are counted.
func driftClock(w *world, node int) func() {
	w.Skew(node, 400*time.Millisecond)
	w.Drift(node, 25_000)
	return func() { w.Skew(node, 0) }
}

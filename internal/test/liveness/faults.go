//go:build system || invariants

package liveness

import (
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/kvtest"
)

// A Fault is something that can go wrong with a node's disk, links or clock.
type Fault struct {
	Name string
	// strikes lists the scopes in which a store can be expected to survive the fault.
	strikes []Scope
	// blocksWrites is set if the disk accepts no values while the fault lasts.
	blocksWrites bool
	// recursWhenIdle makes the fault strike again after the last call, since further writes would hide its damage.
	recursWhenIdle bool
	// configure, if not nil, changes each node's options.
	configure func(*kvstore.Options)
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
	{Name: "slow reads", strikes: anywhere, begin: slowReads},
	{Name: "cold volume away", strikes: anywhere, configure: useColdVolume, begin: detachColdVolume},
	{Name: "cold volume unmounted", strikes: anywhere, configure: useColdVolume, begin: unmountColdVolume},
	{Name: "cold volume hangs", strikes: anywhere, configure: useColdVolume, begin: hangColdVolume},
	{Name: "deleted logs", strikes: anywhere, recursWhenIdle: true, begin: deleteFiles(".log")},
	{Name: "deleted manifest", strikes: anywhere, recursWhenIdle: true, begin: deleteFiles("manifest")},
	{Name: "bad sectors", strikes: []Scope{OneNode}, begin: breakSectors},
	{Name: "corrupt table", strikes: []Scope{OneNode}, begin: corruptTable},

	{Name: "cut off", strikes: anywhere, begin: cutOff},
	{Name: "cut off from members", strikes: inCluster, begin: cutOffFromMembers},
	{Name: "cut off from clients", strikes: anywhere, begin: cutOffFromClients},
	{Name: "cannot send", strikes: []Scope{OneNode}, begin: cutOutgoingLinks},
	{Name: "cannot receive", strikes: []Scope{OneNode}, begin: cutIncomingLinks},
	{Name: "one link cut", strikes: inCluster, begin: cutLinkToNextNode},
	{Name: "one link cut one way", strikes: inCluster, begin: cutLinkToNextNodeOneWay},
	{Name: "lossy link", strikes: inCluster, begin: losePackets(0.05)},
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

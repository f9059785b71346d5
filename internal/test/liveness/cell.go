//go:build system || invariants

package liveness

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"example.com/kvstore"
	"example.com/kvstore/internal/test/effort"
	"example.com/kvstore/internal/test/sim"
	"example.com/kvstore/kvtest"
	"example.com/kvstore/lsm/vfs"
)

// These are the limits that the rules set.
const (
	slowCall     = 900 * time.Millisecond
	adaptsWithin = 15 * time.Second
	healsWithin  = time.Minute
)

const (
	// Each node has the minimum of memory, and starts with twice as much data.
	memoryBytes = 1 << 20
	initialKeys = 2 * memoryBytes / valueBytes
	// callsPerFault is the number of calls that each entrance gets during a fault, however long that lasts. A short
	// fault gets fewer, because calls are at least minCallInterval apart.
	callsPerFault   = 300
	minCallInterval = 100*time.Millisecond + 7*time.Nanosecond
	// flawlessFor is how long all calls must be served before a cluster counts as recovered. It includes every kind
	// of call at every entrance.
	flawlessFor = 3 * time.Second
	// noticedWithin is how long an idle node may take to notice that its files are gone, and to save their data.
	noticedWithin = 10 * time.Second
)

// A Scope says which nodes a fault strikes.
type Scope string

const (
	OneNode    Scope = "one"    // one node of three
	AllNodes   Scope = "all"    // all three nodes
	SingleNode Scope = "single" // a store that has only one node
)

// A Cell is one run of the table.
type Cell struct {
	Fault Fault
	Scope Scope
	Lasts time.Duration
	// Serve, if not nil, starts a server in front of a node, and returns the calls that it offers. The cell then makes
	// only such calls. Otherwise it calls the nodes directly and through a client.
	Serve func(db *kvstore.DB) (calls []Call, stop func())
}

// String returns the name of the cell's subtest.
func (c Cell) String() string {
	return fmt.Sprintf("%s/%s/%v", strings.ReplaceAll(c.Fault.Name, " ", "_"), c.Scope, c.Lasts)
}

// AllCells returns the whole table.
func AllCells() (cells []Cell) {
	for _, f := range faults {
		for _, scope := range f.strikes {
			for _, lasts := range []time.Duration{2 * time.Second, 30 * time.Second, 3 * time.Minute} {
				cells = append(cells, Cell{Fault: f, Scope: scope, Lasts: lasts})
			}
		}
	}
	return cells
}

// A world is the simulated cluster of one cell.
type world struct {
	*kvtest.Cluster
	Cell
	ledger *Ledger
	// These fields hold each node's share of the faults that kvtest does not simulate itself.
	diskFilters [3]atomic.Pointer[diskFilter]
	links       [3]atomic.Pointer[linkFault]
}

// Run runs the cell as a subtest. A failure prints the command that replays it.
func (c Cell) Run(t *testing.T) {
	t.Run(c.String(), func(t *testing.T) {
		if effort.IsAnyFlagSet("seed", "seeds") {
			kvtest.Seeds(t, 1, c.runSeed)
			return
		}
		for i := range effort.ChooseByLevel[uint64](1, 1, 3) {
			t.Run(fmt.Sprint("seed=", i+1), func(t *testing.T) { c.runSeed(t, i+1) })
		}
	})
}

func (c Cell) runSeed(t *testing.T, seed uint64) {
	w := &world{Cell: c, ledger: newLedger(seed)}
	sim.Run(t, seed, w.options(), func(cluster *kvtest.Cluster) {
		w.Cluster = cluster
		w.play()
	})
}

func (w *world) options() *kvtest.Options {
	o := &kvtest.Options{Nodes: 3, Link: w.link, Stall: 2 * time.Minute}
	if w.Scope == SingleNode {
		o.Nodes = 1
	}
	o.Configure = func(node int, o *kvstore.Options) {
		o.MemoryBytes = memoryBytes
		o.FS = vfs.Faulty(o.FS, func(op vfs.Op) error { return w.filterDiskOp(node, op) })
		if w.Fault.configure != nil {
			w.Fault.configure(o)
		}
	}
	return o
}

func (w *world) filterDiskOp(node int, op vfs.Op) error {
	if filter := w.diskFilters[node].Load(); filter != nil {
		return (*filter)(op)
	}
	return nil
}

func (w *world) link(from, to int) kvtest.Link {
	for _, node := range []int{from, to} {
		if fault := w.links[node].Load(); fault != nil {
			return (*fault)(from, to)
		}
	}
	return kvtest.Link{}
}

func (w *world) play() {
	w.Settle()
	w.storeInitialKeys()
	w.serveThroughFault()
	if w.Fault.recursWhenIdle {
		w.injectFault(noticedWithin)
	}
	w.checkReadable("without a restart")
	w.restartAllNodes()
	w.checkReadable("after a restart")
}

func (w *world) storeInitialKeys() {
	const keysPerBatch = 20
	db := w.Node(0).DB()
	for stored := 0; stored < initialKeys; stored += keysPerBatch {
		var b kvstore.Batch
		for range keysPerBatch {
			_ = w.ledger.Create(func(key string, value []byte) error {
				b.Put(key, value)
				return nil
			})
		}
		require.NoError(w.T, db.Apply(w.T.Context(), &b, kvstore.All))
		time.Sleep(50 * time.Millisecond)
	}
	for i := range listedKeys {
		_, err := db.Put(w.T.Context(), listedGroup.Key(fmt.Sprint(i)), []byte("v"), kvstore.All)
		require.NoError(w.T, err)
	}
	// Let compactions finish, which also move tables to a cold volume.
	time.Sleep(5 * time.Second)
}

// sickNodes returns the nodes that the fault strikes. Each of three consecutive seeds picks another one.
func (w *world) sickNodes() []*kvtest.Node {
	if w.Scope == OneNode {
		return []*kvtest.Node{w.Node(int(w.Seed % 3))}
	}
	return w.Nodes()
}

// serveThroughFault makes calls before, during and after the fault, and checks how they are served.
func (w *world) serveThroughFault() {
	entrances, stopServers := w.openEntrances()
	defer stopServers()
	t := startTraffic(w, entrances, minCallInterval)
	defer t.stop()
	time.Sleep(flawlessFor)
	require.Empty(w.T, w.describeRecentFlaw(t), "calls before the fault")

	t.interval.Store(int64(max(w.Lasts/callsPerFault, minCallInterval)))
	began := w.Now()
	w.injectFault(w.Lasts)
	ended := w.Now()
	t.interval.Store(int64(minCallInterval))

	time.Sleep(slowCall)
	if w.Scope == OneNode && w.Lasts > adaptsWithin {
		for _, e := range entrances {
			w.checkService(e, began+adaptsWithin, ended)
		}
	}
	w.awaitRecovery(t, ended)
}

func (w *world) openEntrances() (entrances []*entrance, stopServers func()) {
	var stops []func()
	for _, n := range w.Nodes() {
		e := &entrance{name: n.ID(), node: n.DB(), calls: storeCalls(n.DB())}
		if w.Serve != nil {
			calls, stop := w.Serve(n.DB())
			e.calls = calls
			stops = append(stops, stop)
		}
		entrances = append(entrances, e)
	}
	if w.Serve == nil {
		entrances = append(entrances, &entrance{name: "the client", calls: storeCalls(w.Client(nil))})
	}
	return entrances, func() {
		for _, stop := range stops {
			stop()
		}
	}
}

// injectFault returns when the fault has passed.
func (w *world) injectFault(lasts time.Duration) {
	for _, n := range w.sickNodes() {
		end := w.Fault.begin(w, n.Index)
		defer end()
	}
	time.Sleep(lasts)
}

// checkService checks the calls that began at e in the given span, while one node was sick.
func (w *world) checkService(e *entrance, from, to time.Duration) {
	isSick := e.node == w.sickNodes()[0].DB()
	mayBeUnready := isSick && !w.Fault.blocksWrites
	count := e.count(from, to, mayBeUnready)
	if 100*count.bad > count.calls {
		w.T.Errorf("BROKEN service at %s: %v", e.name, count)
	}
	if isSick && w.Fault.blocksWrites && count.whileReady > 0 {
		w.T.Errorf("BROKEN readiness: %s says that it is ready, although its disk accepts no writes", e.name)
	}
}

// awaitRecovery waits until all calls are served again.
func (w *world) awaitRecovery(t *traffic, faultEnded time.Duration) {
	time.Sleep(flawlessFor)
	for flaw := w.describeRecentFlaw(t); flaw != ""; flaw = w.describeRecentFlaw(t) {
		if w.Now()-flawlessFor > faultEnded+healsWithin {
			w.T.Errorf("BROKEN recovery: a minute after the fault, %s", flaw)
			return
		}
		time.Sleep(time.Second)
	}
}

// describeRecentFlaw returns "" if all nodes are ready and have served all recent calls.
func (w *world) describeRecentFlaw(t *traffic) string {
	for _, e := range t.entrances {
		if count := e.count(w.Now()-flawlessFor, w.Now()-slowCall, false); count.bad > 0 {
			return fmt.Sprintf("at %s %v", e.name, count)
		}
		if !e.isReady.Load() {
			return fmt.Sprintf("%s is not ready: %v", e.name, e.node.Health(w.T.Context()))
		}
	}
	return ""
}

// restartAllNodes cuts the power of all nodes, so that only what their disks hold survives.
func (w *world) restartAllNodes() {
	for i := range w.Nodes() {
		w.Crash(i)
	}
	for i := range w.Nodes() {
		w.Restart(i)
	}
	if len(w.Running()) < len(w.Nodes()) {
		w.T.FailNow() // Restart has reported why.
	}
	w.Settle()
}

func (w *world) checkReadable(when string) {
	if err := w.ledger.verify(w.T.Context(), w.sickNodes()[0].DB()); err != nil {
		w.T.Errorf("BROKEN durability, %s: %v", when, err)
	}
}

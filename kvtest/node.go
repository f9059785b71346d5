package kvtest

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing/synctest"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/transport"
)

var (
	// ErrDown is returned by calls on a node that is not running. The call had no effect.
	ErrDown = fmt.Errorf("kvtest: the node is down: %w", kvstore.ErrClosed)
	// ErrCrashed is returned by a call whose node crashed while it ran. The outcome is unknown.
	ErrCrashed = fmt.Errorf("kvtest: the node crashed during the call: %w", context.Canceled)

	// errPowerOff is returned by the disk of a crashed node.
	errPowerOff = errors.New("kvtest: the power is off")
)

// A Node is one simulated machine. It has a disk that survives crashes, a clock and, while it is running, a
// kvstore.DB.
type Node struct {
	Index int
	c     *Cluster
	name  string
	addr  string
	disk  *vfs.Mem
	boots int
	// lostDisk is set once LoseDisk has replaced the node's original disk.
	lostDisk bool
	spare    bool // stays down until the scenario calls Restart
	clock    skewedClock

	extraSyncDelay atomic.Int64 // in nanoseconds
	frozenUntil    atomic.Int64 // virtual time in nanoseconds
	cutFromClients atomic.Bool
	diskFault      atomic.Pointer[activeDiskFault] // nil while the disk is healthy

	// conflicts is the conflict resolver that the node was last started with.
	conflicts atomic.Pointer[kvstore.Resolver]

	// process is the running process, or nil while the node is down.
	process atomic.Pointer[nodeProcess]
	// lastProcess is the most recent process, whether or not it is running. It is never nil.
	lastProcess atomic.Pointer[nodeProcess]
}

// A nodeProcess is one run of a node, from its start until it stops or crashes.
type nodeProcess struct {
	db      *kvstore.DB
	dead    atomic.Bool // set once the node has crashed
	crashed context.Context
	crash   context.CancelFunc
	ended   chan struct{} // closed once the process has shut down completely
	net     endpointCapturingTransport

	// stepsUntilCrash counts down to the power failure that CrashAt has scheduled. Zero means that none is
	// scheduled.
	stepsUntilCrash atomic.Int64
	// powerCut is closed when stepsUntilCrash reaches zero.
	powerCut chan struct{}
}

// advanceCrashCountdown advances the countdown that Cluster.CrashAt started, and simulates a power failure when it
// reaches zero. It is called before the node sends a message or changes its storage.
func (b *nodeProcess) advanceCrashCountdown() {
	if b.stepsUntilCrash.Load() > 0 && b.stepsUntilCrash.Add(-1) == 0 {
		b.dead.Store(true)
		close(b.powerCut)
	}
}

// An endpointCapturingTransport remembers the endpoint that it opened, so that Crash can close it.
type endpointCapturingTransport struct {
	transport.Transport
	opened transport.Endpoint
}

func (e *endpointCapturingTransport) Open(c transport.Config) (transport.Endpoint, error) {
	var err error
	e.opened, err = e.Transport.Open(c)
	return e.opened, err
}

func newNode(c *Cluster, i int) *Node {
	none := &nodeProcess{ended: make(chan struct{})}
	close(none.ended)
	n := &Node{
		Index: i,
		c:     c,
		name:  fmt.Sprint("n", i),
		addr:  fmt.Sprintf("n%d:1", i),
		disk:  vfs.NewMem(hashString(c.Seed, fmt.Sprint("disk", i))),
	}
	n.lastProcess.Store(none)
	return n
}

// ID returns the node's ID in the cluster, and Addr returns its address.
func (n *Node) ID() string   { return n.name }
func (n *Node) Addr() string { return n.addr }

// DB returns the node's database, or nil if the node is down. Calls on it are not recorded for Check, so pass the
// Node itself to code that needs a kvstore.KV or kvstore.Mergeable.
func (n *Node) DB() *kvstore.DB {
	if b := n.process.Load(); b != nil {
		return b.db
	}
	return nil
}

// Restart starts node i, which must be down, with its current disk. Different nodes may be started concurrently.
func (c *Cluster) Restart(i int) {
	c.T.Helper()
	n := c.nodes[i]
	if n.process.Load() != nil {
		c.T.Errorf("node %d is already running", i)
		return
	}
	<-n.lastProcess.Load().ended
	n.boots++
	n.spare = false
	b := &nodeProcess{ended: make(chan struct{}), net: endpointCapturingTransport{Transport: c.net.Transport(n.name)}}
	b.crashed, b.crash = context.WithCancel(context.Background())
	n.lastProcess.Store(b)
	o := &kvstore.Options{
		NodeID: n.name, Listen: n.addr, Transport: &b.net, Clock: n.now,
		FS:          vfs.Faulty(n.disk, func(op vfs.Op) error { return n.simulateDiskOp(op, b) }),
		MemoryBytes: 8 << 20, Partitions: 64, Seed: hashString(c.Seed, n.name),
	}
	switch {
	case c.o.Spares > 0 && (n.boots > 1 || i >= c.o.Nodes):
		for _, other := range c.nodes {
			o.Seeds = append(o.Seeds, other.addr)
		}
	case i > 0:
		o.Seeds = []string{c.nodes[0].addr}
	case n.lostDisk && len(c.nodes) > 1:
		// Node 0 normally starts without seeds. After losing its disk it needs one, or it would bootstrap a second
		// cluster.
		o.Seeds = []string{c.nodes[1].addr}
	}
	if c.o.Configure != nil {
		c.o.Configure(i, o)
	}
	if o.Logger == nil {
		// The warnings about injected faults would bury the test's own output.
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Clock != nil {
		o.Clock = c.trackClockError(o.Clock)
	}
	if o.Archive != nil && o.Archive.Bucket != nil {
		o.Archive = new(*o.Archive)
		o.Archive.Bucket = nodeViewOfBucket{o.Archive.Bucket, n, b}
	}
	n.conflicts.Store(&o.Conflicts)
	db, err := kvstore.Open("/node", o)
	if err != nil {
		close(b.ended)
		c.T.Errorf("node %d failed to start: %v", i, err)
		return
	}
	b.db = db
	n.process.Store(b)
}

// Stop shuts node i down cleanly and waits until it has closed.
func (c *Cluster) Stop(i int) {
	c.T.Helper()
	b := c.mustBeRunning(i)
	c.nodes[i].process.Store(nil)
	if err := b.db.Close(); err != nil {
		c.T.Errorf("node %d did not close cleanly: %v", i, err)
	}
	close(b.ended)
}

// Crash simulates a power failure of node i. Some or all unsynced data may be lost, and the node sends no more
// messages. Calls that it is coordinating fail with ErrCrashed.
func (c *Cluster) Crash(i int) {
	c.T.Helper()
	synctest.Wait()
	n := c.nodes[i]
	b := c.mustBeRunning(i)
	b.dead.Store(true)
	n.disk = n.disk.Crash(hashString(c.Seed, n.name, fmt.Sprint("crash", n.boots)))
	n.process.Store(nil)
	b.crash()
	c.trace.add(c.Now(), "crash %s", n.name)
	// Shut down the crashed node's goroutines in the background. Their messages and disk writes are dropped.
	go func() {
		defer close(b.ended)
		if b.net.opened != nil {
			// Close the network first, so that the node cannot announce a graceful shutdown.
			_ = b.net.opened.Close()
		}
		_ = b.db.Close()
	}()
}

// Retire crashes node i if it is running, and destroys its disk. The node then stays down, even during a Storm,
// until Restart is called. Use it for a node that has left the cluster, or that will be removed as dead.
func (c *Cluster) Retire(i int) {
	c.T.Helper()
	if c.nodes[i].Runs() {
		c.Crash(i)
	}
	c.LoseDisk(i)
	c.nodes[i].spare = true
}

// CrashAt schedules a power failure of a node just before the given step, counted from 1 starting now. A step is a
// message sent, or a disk change or sync. The returned channel is closed when the power fails. The caller must then
// call Crash to complete the crash.
func (c *Cluster) CrashAt(node, step int) (powerOff <-chan struct{}) {
	c.T.Helper()
	b := c.mustBeRunning(node)
	b.powerCut = make(chan struct{})
	b.stepsUntilCrash.Store(int64(step))
	return b.powerCut
}

// mustBeRunning returns the process of node i, and fails the test if the node is down.
func (c *Cluster) mustBeRunning(i int) *nodeProcess {
	c.T.Helper()
	b := c.nodes[i].process.Load()
	if b == nil {
		c.T.Fatalf("node %d is not running", i)
	}
	return b
}

// Runs reports whether the node is up.
func (n *Node) Runs() (isRunning bool) { return n.process.Load() != nil }

// Freeze simulates a process pause of length d on node i. Its messages in both directions, its disk syncs and new
// calls are delayed, but its timers still fire.
func (c *Cluster) Freeze(i int, d time.Duration) { c.nodes[i].frozenUntil.Store(int64(c.Now() + d)) }

// remainingFreeze returns how much longer the node stays frozen.
func (n *Node) remainingFreeze() time.Duration {
	return max(0, time.Duration(n.frozenUntil.Load())-n.c.Now())
}

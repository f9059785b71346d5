package kvtest

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing/synctest"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/lsm/vfs"
	"example.com/kvstore/transport"
)

var (
	// ErrDown is what calls on a node that does not run give. Nothing was done.
	ErrDown = fmt.Errorf("kvtest: the node is down: %w", kvstore.ErrClosed)
	// ErrCrashed is what calls give whose node crashed under them. The outcome
	// is unknown.
	ErrCrashed = fmt.Errorf("kvtest: the node crashed during the call: %w", context.Canceled)

	// errPowerOff is what the disk of a crashed node answers.
	errPowerOff = errors.New("kvtest: the power is off")
)

// A Node is one place in the cluster: a disk that outlives crashes, a clock, and
// while it runs a kvstore.DB.
type Node struct {
	Index    int
	c        *Cluster
	name     string
	addr     string
	disk     *vfs.Mem
	boots    int
	lostDisk bool // the disk that it began with
	spare    bool // see Options.Spares
	clock    skewedClock

	extraSyncDelay atomic.Int64 // nanoseconds that a sync takes longer
	frozenUntil    atomic.Int64 // until this virtual time
	cutFromClients atomic.Bool  // from clients

	conflicts atomic.Pointer[kvstore.Resolver] // of the latest boot

	boot     atomic.Pointer[nodeProcess] // nil while it is down
	lastBoot atomic.Pointer[nodeProcess] // the latest one, never nil
}

// A nodeProcess is one start of a node.
type nodeProcess struct {
	db      *kvstore.DB
	dead    atomic.Bool // the power went off
	crashed context.Context
	crash   context.CancelFunc
	ended   chan struct{} // closed when nothing of it is left
	net     trackingTransport

	stepsUntilCrash atomic.Int64  // steps before CrashAt cuts the power, this one included; 0 is never
	powerCut        chan struct{} // closed then
}

// countCrashPoint counts a message, or a change of the disk, that is about to happen.
func (b *nodeProcess) countCrashPoint() {
	if b.stepsUntilCrash.Load() > 0 && b.stepsUntilCrash.Add(-1) == 0 {
		b.dead.Store(true)
		close(b.powerCut)
	}
}

// An trackingTransport is a transport that keeps hold of what it opened.
type trackingTransport struct {
	transport.Transport
	opened transport.Endpoint
}

func (e *trackingTransport) Open(c transport.Config) (transport.Endpoint, error) {
	var err error
	e.opened, err = e.Transport.Open(c)
	return e.opened, err
}

func newNode(c *Cluster, i int) *Node {
	none := &nodeProcess{ended: make(chan struct{})}
	close(none.ended)
	n := &Node{Index: i, c: c, name: fmt.Sprint("n", i), addr: fmt.Sprintf("n%d:1", i), disk: vfs.NewMem(hashString(c.Seed, fmt.Sprint("disk", i)))}
	n.lastBoot.Store(none)
	return n
}

// ID is the node's id in the cluster, Addr its address.
func (n *Node) ID() string   { return n.name }
func (n *Node) Addr() string { return n.addr }

// DB gives the running node, or nil. Calls on it do not enter the history that Check judges:
// give the Node itself to what wants a kvstore.KV, or a kvstore.Mergeable.
func (n *Node) DB() *kvstore.DB {
	if b := n.boot.Load(); b != nil {
		return b.db
	}
	return nil
}

// Restart starts node i, which must not run, with the disk it has. Different
// nodes may be started at the same time.
func (c *Cluster) Restart(i int) {
	c.T.Helper()
	n := c.nodes[i]
	if n.boot.Load() != nil {
		c.T.Errorf("node %d runs already", i)
		return
	}
	<-n.lastBoot.Load().ended
	n.boots++
	n.spare = false
	b := &nodeProcess{ended: make(chan struct{}), net: trackingTransport{Transport: c.net.Transport(n.name)}}
	b.crashed, b.crash = context.WithCancel(context.Background())
	n.lastBoot.Store(b)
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
	case n.lostDisk && len(c.nodes) > 1: // it must not form another cluster
		o.Seeds = []string{c.nodes[1].addr}
	}
	if c.o.Configure != nil {
		c.o.Configure(i, o)
	}
	if o.Clock != nil {
		o.Clock = c.trackClockError(o.Clock)
	}
	if o.Archive != nil && o.Archive.Bucket != nil {
		o.Archive = new(*o.Archive)
		o.Archive.Bucket = nodeBucket{o.Archive.Bucket, n, b}
	}
	n.conflicts.Store(&o.Conflicts)
	db, err := kvstore.Open("/node", o)
	if err != nil {
		close(b.ended)
		c.T.Errorf("node %d does not start: %v", i, err)
		return
	}
	b.db = db
	n.boot.Store(b)
}

// Stop closes node i, as a service that restarts does, and waits for it.
func (c *Cluster) Stop(i int) {
	c.T.Helper()
	b := c.mustBeRunning(i)
	c.nodes[i].boot.Store(nil)
	if err := b.db.Close(); err != nil {
		c.T.Errorf("node %d does not close cleanly: %v", i, err)
	}
	close(b.ended)
}

// Crash cuts the power of node i: what was not synced may be lost, partly or
// whole, and the node says nothing more. Calls that it coordinates fail with
// ErrCrashed.
func (c *Cluster) Crash(i int) {
	c.T.Helper()
	synctest.Wait()
	n, b := c.nodes[i], c.mustBeRunning(i)
	b.dead.Store(true)
	n.disk = n.disk.Crash(hashString(c.Seed, n.name, fmt.Sprint("crash", n.boots)))
	n.boot.Store(nil)
	b.crash()
	c.trace.add(c.Now(), "crash %s", n.name)
	go func() { // what is left of the process winds up, unheard
		defer close(b.ended)
		if b.net.opened != nil {
			_ = b.net.opened.Close() // nobody says goodbye
		}
		_ = b.db.Close()
	}()
}

// Retire cuts the power of node i, if it runs, destroys its disk and makes it a spare. That is
// the end of a node that has left the cluster, or is to be removed as dead.
func (c *Cluster) Retire(i int) {
	c.T.Helper()
	if c.nodes[i].Runs() {
		c.Crash(i)
	}
	c.LoseDisk(i)
	c.nodes[i].spare = true
}

// CrashAt cuts the power of node i in the place of its n-th step from now on, the first
// being 1, and closes off then. Each message that it sends is a step, and so is each
// change or sync of its disk. Call Crash next, which does the rest.
func (c *Cluster) CrashAt(i, n int) (off <-chan struct{}) {
	c.T.Helper()
	b := c.mustBeRunning(i)
	b.powerCut = make(chan struct{})
	b.stepsUntilCrash.Store(int64(n))
	return b.powerCut
}

// mustBeRunning gives node i's present boot.
func (c *Cluster) mustBeRunning(i int) *nodeProcess {
	c.T.Helper()
	b := c.nodes[i].boot.Load()
	if b == nil {
		c.T.Fatalf("node %d does not run", i)
	}
	return b
}

// Runs reports whether the node is up.
func (n *Node) Runs() bool { return n.boot.Load() != nil }

// Freeze stops node i for d, as a long pause of its process would: what it sends,
// what is sent to it, its disk and new calls wait. Its timers do not.
func (c *Cluster) Freeze(i int, d time.Duration) { c.nodes[i].frozenUntil.Store(int64(c.Now() + d)) }

// remainingFreeze is how long the node is frozen still.
func (n *Node) remainingFreeze() time.Duration {
	return max(0, time.Duration(n.frozenUntil.Load())-n.c.Now())
}

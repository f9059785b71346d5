package kvtest

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/internal/check"
	"example.com/kvstore/transport"
)

// settleTimeout bounds every wait of Ready, Settle and Check, in virtual time.
const settleTimeout = 2 * time.Minute

// A Cluster is a set of nodes under one simulated world. Its methods belong to
// the scenario's goroutine, but for Node, Now and Restart.
type Cluster struct {
	T      testing.TB
	Seed   uint64
	o      Options
	start  time.Time
	net    *transport.Network
	nodes  []*Node
	trace  trace
	queues linkQueues

	clients []*client.Client
	storms  uint64 // so far
	faults  map[string]uint64

	clockError atomic.Int64 // the largest that a node has seen, in nanoseconds

	history struct {
		sync.Mutex
		ops               []Op
		recordedMutations []check.Change // of counters, sets and maps
	}
}

// Run runs scenario on a new cluster and stops the nodes afterwards. It fails
// the test when a goroutine of a node is left, and tells how to replay a
// scenario that failed. When nothing happens for Options.Stall of real time it prints
// all stacks and ends the process.
//
// The scenario runs in a synctest bubble: it must not wait for anything outside,
// contexts that are cancelled outside and real connections included.
//
// Inside the scenario use c.T, not t: it belongs to the bubble.
func Run(t *testing.T, seed uint64, o *Options, scenario func(c *Cluster)) {
	t.Helper()
	c := &Cluster{Seed: seed, o: o.withDefaults(), faults: map[string]uint64{}}
	c.trace.keep = c.o.keepTrace
	c.queues.busyUntil = map[string]time.Duration{}
	defer limitToOneThread()()
	defer pauseGC()()
	defer c.startWatchdog(t.Name())()
	defer c.reportInvariantViolations()()
	synctest.Test(t, func(t *testing.T) {
		c.T = t
		c.start = time.Now()
		c.net = transport.NewNetwork(&transport.NetworkOptions{Fate: c.decideMessageFate, Queue: c.queueingDelay, Schedule: c.schedule})
		for i := range c.o.Nodes + c.o.Spares {
			c.nodes = append(c.nodes, newNode(c, i))
			c.nodes[i].spare = i >= c.o.Nodes
		}
		defer c.stop()
		for i := range c.o.Nodes {
			if !c.o.Stopped {
				c.Restart(i)
			}
		}
		scenario(c)
	})
}

// stop ends all nodes and tells how to replay a failed run.
func (c *Cluster) stop() {
	for _, cl := range c.clients {
		_ = cl.Close()
	}
	for _, n := range c.nodes {
		if b := n.boot.Swap(nil); b != nil {
			_ = b.db.Close()
			close(b.ended)
		}
		<-n.lastBoot.Load().ended
	}
	if c.T.Failed() {
		c.T.Logf("seed %d; replay: %s", c.Seed, replayCommand(c.T.Name(), c.Seed))
	}
}

// Node gives node i.
func (c *Cluster) Node(i int) *Node { return c.nodes[i] }

// Nodes gives all nodes, also those that are down.
func (c *Cluster) Nodes() []*Node { return c.nodes }

// Running gives the nodes that run.
func (c *Cluster) Running() []*Node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *Node) bool { return !n.Runs() })
}

// Ready waits until all nodes that run are ready, and fails the test when that
// takes minutes.
func (c *Cluster) Ready() {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), settleTimeout)
	defer cancel()
	for _, n := range c.nodes {
		if db := n.DB(); db != nil {
			if err := db.Ready(ctx); err != nil {
				c.T.Fatalf("node %d: %v", n.Index, err)
			}
		}
	}
}

// Settle is Ready, and waits until all nodes that run believe of each other that
// they are alive. Heal first.
func (c *Cluster) Settle() {
	c.T.Helper()
	c.Ready()
	for waited := time.Duration(0); ; waited += settlePollInterval {
		trouble := c.whyNotSettled()
		if trouble == "" {
			return
		}
		if waited > settleTimeout {
			c.T.Fatalf("after %v: %s", waited, trouble)
		}
		time.Sleep(settlePollInterval)
	}
}

const settlePollInterval = 100*time.Millisecond + 17*time.Nanosecond

// whyNotSettled tells of a node that takes another one for dead.
func (c *Cluster) whyNotSettled() string {
	runs := map[string]bool{}
	for _, n := range c.nodes {
		runs[n.name] = n.DB() != nil
	}
	for _, n := range c.nodes {
		db := n.DB()
		if db == nil {
			continue
		}
		s, err := db.Status(context.Background())
		if err != nil {
			return fmt.Sprintf("node %d: %v", n.Index, err)
		}
		for _, m := range s.Members {
			if runs[m.ID] && m.State != "alive" {
				return fmt.Sprintf("node %d takes %s for %s", n.Index, m.ID, m.State)
			}
		}
	}
	return ""
}

// Now is the virtual time since the cluster began.
func (c *Cluster) Now() time.Duration { return time.Since(c.start) }

// Trace is a hash over all events so far: the fates of messages, writes and
// syncs of disks, and the results of the nodes' calls.
func (c *Cluster) Trace() uint64 {
	synctest.Wait()
	return c.trace.sum()
}

// Options are the settings of a simulated cluster. The zero value of every
// field is its default.
type Options struct {
	// Nodes is the number of nodes; default 3. Node 0 is its own first member,
	// the others have it as their seed.
	Nodes int
	// Stopped leaves the nodes to be started by Restart. By default Run starts
	// them, one after the other.
	Stopped bool
	// Spares is the number of further nodes, behind those, which Run and Storm leave alone until
	// Restart starts them: they then join. With spares, nodes have all others as their seeds.
	Spares int
	// Configure changes a node's options before each of its starts.
	Configure func(i int, o *kvstore.Options)
	// Loss and Duplicate are the shares of messages lost and doubled.
	Loss, Duplicate float64
	// MinDelay and MaxDelay bound the time of a message; default 200 µs to 2 ms.
	// Messages overtake each other.
	MinDelay, MaxDelay time.Duration
	// Distance is what a message between two nodes takes on top of that, the same
	// both ways, for data centres that are far apart. Nil is none.
	Distance func(from, to int) time.Duration
	// Link gives the latency, bandwidth and loss between two nodes. Nil, or the zero Link, adds none.
	Link func(from, to int) Link
	// MinSync and MaxSync bound the time of a sync of a disk; default 100 µs to
	// 1 ms. Other operations take no time.
	MinSync, MaxSync time.Duration
	// LoseDisks has a Storm destroy disks.
	LoseDisks bool
	// Stall is the real time without an event after which the process ends, with all
	// stacks; default 20 s. A scenario over millions of keys computes longer than that.
	Stall time.Duration

	keepTrace bool // as text, for this package's own tests
}

func (o *Options) withDefaults() Options {
	var c Options
	if o != nil {
		c = *o
	}
	for _, d := range []struct {
		v *time.Duration
		d time.Duration
	}{{&c.MinDelay, 200 * time.Microsecond}, {&c.MaxDelay, 2 * time.Millisecond}, {&c.MinSync, 100 * time.Microsecond}, {&c.MaxSync, time.Millisecond}} {
		if *d.v == 0 {
			*d.v = d.d
		}
	}
	c.MaxDelay = max(c.MaxDelay, c.MinDelay+1)
	c.MaxSync = max(c.MaxSync, c.MinSync+1)
	if c.Nodes == 0 {
		c.Nodes = 3
	}
	if c.Stall == 0 {
		c.Stall = 20 * time.Second
	}
	return c
}

// singleThreadState counts the bubbles that need one thread.
var singleThreadState struct {
	sync.Mutex
	users, before int
}

// limitToOneThread lets goroutines take turns on one thread until the function it
// returns is called: those that one event wakes then run in one order. With
// several threads about one trace in a thousand would vary.
func limitToOneThread() (restore func()) {
	if raceEnabled {
		return func() {}
	}
	singleThreadState.Lock()
	defer singleThreadState.Unlock()
	singleThreadState.users++
	if singleThreadState.users == 1 {
		singleThreadState.before = runtime.GOMAXPROCS(1)
	}
	return func() {
		singleThreadState.Lock()
		defer singleThreadState.Unlock()
		singleThreadState.users--
		if singleThreadState.users == 0 {
			runtime.GOMAXPROCS(singleThreadState.before)
		}
	}
}

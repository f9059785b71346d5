package kvtest

import (
	"cmp"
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

// settleTimeout limits each wait in Ready, Settle and Check, in virtual time.
const settleTimeout = 2 * time.Minute

// A Cluster is a set of nodes in one simulation. Except for Node, Now and Restart, its methods must be called from
// the scenario's goroutine.
type Cluster struct {
	T      testing.TB
	Seed   uint64
	o      Options
	start  time.Time
	net    *transport.Network
	nodes  []*Node
	trace  trace
	queues linkQueues

	// realStart is the time outside the bubble at which Run was called.
	realStart time.Time

	clients []*client.Client
	storms  uint64 // number of Storm calls so far
	faults  map[string]uint64

	// clockError is the furthest that any node's clock reading has been from the true time, in nanoseconds.
	clockError atomic.Int64

	history struct {
		sync.Mutex
		ops               []Op
		recordedMutations []check.CRDTChange // mutations of counters, sets and maps
	}
}

// Run runs scenario on a new cluster and then stops the nodes. It fails the test if a node leaks a goroutine, and
// logs the replay command if the scenario fails. If no event occurs for Options.Stall of real time, it prints all
// stacks and exits the process.
//
// The scenario runs in a synctest bubble. It must not wait for anything outside the bubble, including real
// connections and contexts that are cancelled from outside. Nor may it wait for a mutex whose holder sleeps or calls a
// node. See "Stalls" in the package documentation.
//
// Inside the scenario, use c.T instead of t, because c.T belongs to the bubble, and take contexts from
// c.T.Context. The reads, writes, scans and watches of a Node or Client also accept t.Context.
func Run(t *testing.T, seed uint64, o *Options, scenario func(c *Cluster)) {
	t.Helper()
	c := &Cluster{Seed: seed, o: o.withDefaults(), faults: map[string]uint64{}}
	c.realStart = time.Now()
	registerTestContext(t)
	c.trace.keep = c.o.keepTrace
	c.queues.busyUntil = map[string]time.Duration{}
	defer limitToOneThread()()
	defer pauseGC()()
	defer c.startWatchdog(t.Name())()
	defer c.reportInvariantViolations()()
	synctest.Test(t, func(t *testing.T) {
		c.T = t
		c.start = time.Now()
		c.net = transport.NewNetwork(&transport.NetworkOptions{Fate: c.decideMessageFate, Queue: c.queueingDelay, Schedule: c.scheduleDelivery})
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

// stop closes all clients and nodes, and logs the replay command if the test has failed.
func (c *Cluster) stop() {
	for _, cl := range c.clients {
		_ = cl.Close()
	}
	for _, n := range c.nodes {
		c.FailDisk(n.Index, DiskHealthy)
		if b := n.process.Swap(nil); b != nil {
			_ = b.db.Close()
			close(b.ended)
		}
		<-n.lastProcess.Load().ended
	}
	if c.T.Failed() {
		c.T.Logf("seed %d; replay: %s", c.Seed, replayCommand(c.T.Name(), c.Seed))
	}
}

// Node returns node i.
func (c *Cluster) Node(i int) *Node { return c.nodes[i] }

// Nodes returns all nodes, including nodes that are down.
func (c *Cluster) Nodes() []*Node { return c.nodes }

// Running returns the nodes that are running.
func (c *Cluster) Running() []*Node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *Node) bool { return !n.Runs() })
}

// Ready waits until all running nodes are ready. It fails the test after two minutes of virtual time.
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

// Settle calls Ready, and then waits until all running nodes consider each other alive. Call Heal first.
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

// whyNotSettled returns "" if all running nodes consider each other alive. Otherwise it describes the first problem
// found.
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
				return fmt.Sprintf("node %d considers %s %s", n.Index, m.ID, m.State)
			}
		}
	}
	return ""
}

// Now returns the virtual time since the cluster started.
func (c *Cluster) Now() time.Duration { return time.Since(c.start) }

// Trace returns a hash of all events so far: message deliveries and losses, disk writes and syncs, and the results
// of calls.
func (c *Cluster) Trace() (eventHash uint64) {
	synctest.Wait()
	return c.trace.sum()
}

// Options configures a simulated cluster. A zero field selects the default.
type Options struct {
	// Nodes is the number of nodes. The default is 3. Node 0 bootstraps the cluster, and the others use it as their
	// seed.
	Nodes int
	// Stopped leaves all nodes stopped until the scenario calls Restart. By default, Run starts them in order.
	Stopped bool
	// Spares is the number of additional nodes that stay down until Restart starts them, and then join the cluster.
	// Their indexes start at Nodes. If Spares is set, a spare or restarted node uses all nodes as its seeds.
	Spares int
	// Configure changes a node's options before each of its starts. A node logs nothing unless it gets a Logger.
	Configure func(i int, o *kvstore.Options)
	// Loss and Duplicate are the probabilities that a message is dropped or duplicated.
	Loss, Duplicate float64
	// MinDelay and MaxDelay are the range of message latencies. The default is 200 µs to 2 ms. Messages can be
	// reordered.
	MinDelay, MaxDelay time.Duration
	// Distance, if not nil, returns the additional latency between two nodes, to simulate distant data centres. It
	// should be the same in both directions.
	Distance func(from, to int) time.Duration
	// Link, if not nil, returns the latency, bandwidth and loss between two nodes. The zero Link has no effect.
	Link func(from, to int) Link
	// MinSync and MaxSync are the range of disk sync latencies. The default is 100 µs to 1 ms. Other disk
	// operations take no time.
	MinSync, MaxSync time.Duration
	// LoseDisks allows Storm to destroy disks.
	LoseDisks bool
	// FailDisks allows Storm to inject each DiskFault.
	FailDisks bool
	// Stall is how much real time may pass without an event before the process prints all stacks and exits. The
	// default is 20 s, which is too short for a scenario with millions of keys.
	Stall time.Duration

	// keepTrace stores the simulation's events as text in addition to hashing them, for this package's tests.
	keepTrace bool
}

func (o *Options) withDefaults() Options {
	var c Options
	if o != nil {
		c = *o
	}
	for _, d := range []struct {
		v *time.Duration
		d time.Duration
	}{
		{&c.MinDelay, 200 * time.Microsecond},
		{&c.MaxDelay, 2 * time.Millisecond},
		{&c.MinSync, 100 * time.Microsecond},
		{&c.MaxSync, time.Millisecond},
	} {
		*d.v = cmp.Or(*d.v, d.d)
	}
	c.MaxDelay = max(c.MaxDelay, c.MinDelay+1)
	c.MaxSync = max(c.MaxSync, c.MinSync+1)
	c.Nodes = cmp.Or(c.Nodes, 3)
	c.Stall = cmp.Or(c.Stall, 20*time.Second)
	return c
}

// singleThreadState counts the running simulations that need GOMAXPROCS=1, and remembers the previous setting.
var singleThreadState struct {
	sync.Mutex
	users, before int
}

// limitToOneThread sets GOMAXPROCS to 1 until restore is called, so that the goroutines woken by one event run in a
// deterministic order. With several threads, about one trace in a thousand would vary.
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

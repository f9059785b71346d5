package kvtest

import (
	"sync"
	"time"

	"example.com/kvstore/transport"
)

// Partition isolates groups of nodes from each other. Unlisted nodes form one more group. It replaces any earlier
// partition, and drops messages in flight between groups.
func (c *Cluster) Partition(groups ...[]int) {
	names := make([][]string, len(groups))
	for i, g := range groups {
		for _, n := range g {
			names[i] = append(names[i], c.nodes[n].name)
		}
	}
	c.net.Partition(names...)
}

// Cut drops every message from one node to another, in that direction only.
func (c *Cluster) Cut(fromNode, toNode int) { c.net.Cut(c.nodes[fromNode].name, c.nodes[toNode].name) }

// Redirect simulates a stale name: new connections to the address of node reach toNode instead. It lasts until Heal
// is called, or node is redirected to itself. Open connections are not affected.
func (c *Cluster) Redirect(node, toNode int) {
	c.net.Redirect(c.nodes[node].addr, c.nodes[toNode].addr)
}

// Heal undoes Partition, Cut, CutClients and Redirect.
func (c *Cluster) Heal() {
	c.net.Heal()
	for _, n := range c.nodes {
		n.cutFromClients.Store(false)
	}
}

// decideMessageFate decides whether the n-th message on a link is dropped, delayed or duplicated.
func (c *Cluster) decideMessageFate(l transport.Link, n uint64) transport.Fate {
	from, to, isClientLink := c.linkEndpoints(l)
	b := from.lastProcess.Load()
	if l.From == from.name {
		b.advanceCrashCountdown()
	}
	if b.dead.Load() {
		// A crashed node's goroutines may still be running, but their messages must not arrive.
		return transport.Fate{Drop: true}
	}
	link := c.linkSettings(l)
	f := transport.Chances{
		Seed:      c.Seed,
		Drop:      c.o.Loss + link.Loss,
		Duplicate: c.o.Duplicate,
		MinDelay:  c.o.MinDelay,
		MaxDelay:  c.o.MaxDelay,
	}.Fate(l, n)
	f.Delay += link.Delay + max(from.remainingFreeze(), to.remainingFreeze())
	if c.o.Distance != nil && !isClientLink {
		f.Delay += c.o.Distance(from.Index, to.Index)
	}
	f.Delay += c.delayForUniqueArrivalTime(from.Index*len(c.nodes)+to.Index, f.Delay)
	if to.lastProcess.Load().dead.Load() || (isClientLink && to.cutFromClients.Load()) {
		f.Drop = true
	}
	c.trace.add(c.Now(), "message %s>%s #%d lost %v copies %d delay %d", l.From, l.To, n, f.Drop, f.Copies, f.Delay)
	return f
}

// delayForUniqueArrivalTime returns a few nanoseconds of extra delay that keep messages on different links from arriving at
// the same instant, in unpredictable order. With n links, link i delivers only at times equal to i modulo n.
func (c *Cluster) delayForUniqueArrivalTime(link int, delay time.Duration) time.Duration {
	links := time.Duration(len(c.nodes) * len(c.nodes))
	at := c.Now() + delay
	return (time.Duration(link) - at%links + links) % links
}

func (c *Cluster) nodeByName(name string) *Node {
	for _, n := range c.nodes {
		if n.name == name {
			return n
		}
	}
	panic("kvtest: no node " + name)
}

// scheduleDelivery calls the function that delivers a message at the given virtual time.
func (c *Cluster) scheduleDelivery(at time.Time, run func()) {
	wait := time.Until(at)
	if raceEnabled && wait <= 0 { // Timers that are due at once crash the race detector in synctest: go.dev/issue/78156.
		go run()
		return
	}
	time.AfterFunc(wait, func() {
		preallocateGoroutineStack(0)
		run()
	})
}

// preallocateGoroutineStack grows the goroutine's stack in one step, while it is still cheap to copy. Growing it repeatedly, deep
// in a handler, takes a tenth of a simulation's time.
//
//go:noinline
func preallocateGoroutineStack(i int) byte {
	var frame [9 << 10]byte
	return frame[i]
}

// A Link is one direction of the network between two zones or data centres.
type Link struct {
	// Name identifies the link. All links with the same name share their bandwidth.
	Name string
	// Delay is the link's latency, which is added to all other delays.
	Delay time.Duration
	// BytesPerSecond is the link's bandwidth. Zero means no limit. Messages queue for it in the order in which they
	// were sent.
	BytesPerSecond int64
	// Loss is the probability that the link drops a message, in addition to Options.Loss.
	Loss float64
}

// linkQueues records, by link name, the virtual time at which all queued messages will have been sent.
type linkQueues struct {
	sync.Mutex
	busyUntil map[string]time.Duration
}

func (c *Cluster) linkSettings(l transport.Link) Link {
	if c.o.Link == nil {
		return Link{}
	}
	from, to, isClientLink := c.linkEndpoints(l)
	if isClientLink {
		return Link{}
	}
	return c.o.Link(from.Index, to.Index)
}

// queueingDelay reserves bandwidth for a message, and returns its queueing and transmission time.
func (c *Cluster) queueingDelay(l transport.Link, bytes int) time.Duration {
	link := c.linkSettings(l)
	if link.BytesPerSecond <= 0 {
		return 0
	}
	c.queues.Lock()
	defer c.queues.Unlock()
	free := max(c.queues.busyUntil[link.Name], c.Now()) + time.Duration(bytes)*time.Second/time.Duration(link.BytesPerSecond)
	c.queues.busyUntil[link.Name] = free
	// With n links, round the delay down to a multiple of n nanoseconds. That preserves the arrival time modulo n,
	// which delayForUniqueArrivalTime makes different for each link so that no two links deliver at the same instant.
	return (free - c.Now()).Truncate(time.Duration(len(c.nodes) * len(c.nodes)))
}

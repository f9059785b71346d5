//go:build system || invariants

package liveness

import (
	"math/rand/v2"
	"sync"
	"time"

	"example.com/kvstore/kvtest"
)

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

func cutLinkToNextNodeOneWay(w *world, node int) func() {
	w.Cut(node, (node+1)%len(w.Nodes()))
	return w.Heal
}

// A linkFault returns the current properties of a link between a sick node and another member.
type linkFault func(from, to int) kvtest.Link

func (w *world) setLinkFault(node int, fault linkFault) (end func()) {
	w.links[node].Store(&fault)
	return func() { w.links[node].Store(nil) }
}

// degradeLinks returns a fault that gives all links between a node and the other members the given properties.
func degradeLinks(link kvtest.Link) func(*world, int) func() {
	return func(w *world, node int) func() {
		own := link
		own.Name = w.Node(node).ID()
		return w.setLinkFault(node, func(_, _ int) kvtest.Link { return own })
	}
}

// losePackets returns a fault that loses the given share of the packets between a node and the other members.
//
// Link.Loss would lose whole messages, which TCP never does. A lost packet is sent again after a timeout that doubles
// with each loss, and holds up the messages behind it.
func losePackets(share float64) func(*world, int) func() {
	const firstTimeout = 200 * time.Millisecond
	return func(w *world, node int) func() {
		var mu sync.Mutex
		var heldUntil [3][3]time.Duration
		return w.setLinkFault(node, func(from, to int) kvtest.Link {
			now := w.Now()
			// The draws depend only on the link and the time, because kvtest asks more than once for each message.
			draw := rand.New(rand.NewPCG(w.Seed<<8|uint64(from<<4|to), uint64(now)))
			arrives := now
			for timeout := firstTimeout; draw.Float64() < share; timeout *= 2 {
				arrives += timeout
			}
			mu.Lock()
			defer mu.Unlock()
			heldUntil[from][to] = max(heldUntil[from][to], arrives)
			return kvtest.Link{Delay: heldUntil[from][to] - now}
		})
	}
}

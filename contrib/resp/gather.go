package resp

import (
	"runtime"
	"sync/atomic"

	"example.com/kvstore/internal/bridge"
)

// A gather lets the commands of connections that wake together share the node's writes to other members.
//
// The node holds its messages back for the callers that it has woken itself. It knows nothing of those that the
// network poller wakes, and would spend a write, a packet and a wake-up of the other member on each of their commands.
type gather struct {
	busy     atomic.Int32 // connections that are answering their input
	yielding atomic.Bool  // one of them holds the messages back
	courtesy bridge.Courtesy
}

// A sender is a node, whose messages wait from Hold to Release.
type sender interface {
	Hold()
	Release()
}

// enter is called by a connection whose input has arrived, and leave must follow. The first of several lets the others
// begin their commands while the messages are held. A connection that is busy alone loses no time on that.
func (g *gather) enter(node sender) {
	alone := g.busy.Add(1) == 1
	if alone {
		return
	}
	first := g.yielding.CompareAndSwap(false, true)
	if !first {
		return
	}
	g.courtesy.Offer(func() {
		node.Hold()
		runtime.Gosched()
		node.Release()
	})
	g.yielding.Store(false)
}

func (g *gather) leave() { g.busy.Add(-1) }

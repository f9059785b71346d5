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
	busy     atomic.Int32 // connections that are carrying out commands for keys
	yielding atomic.Bool  // one of them holds the messages back
	courtesy bridge.Courtesy
}

// A sender is a node, whose messages wait from Hold to Release.
type sender interface {
	Hold()
	Release()
}

// enter is called before commands are carried out, and leave before their replies are sent. A connection that is busy
// alone goes on at once. One that finds another busy holds the messages back and yields, so that the rest add theirs.
func (g *gather) enter(node sender) {
	alone := g.busy.Add(1) == 1
	if alone {
		return
	}
	chosen := g.yielding.CompareAndSwap(false, true)
	if !chosen {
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

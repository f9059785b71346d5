package resp

import (
	"runtime"
	"sync/atomic"

	"example.com/kvstore/internal/bridge"
)

// A sendCoalescer lets the commands of connections that wake together share the node's writes to other members.
//
// The node holds its messages back for the callers that it has woken itself. It knows nothing of those that the
// network poller wakes, and would spend a write, a packet and a wake-up of the other member on each of their commands.
type sendCoalescer struct {
	busy     atomic.Int32 // connections that are carrying out commands for keys
	yielding atomic.Bool  // one of them holds the messages back
	yielder  bridge.Courtesy
}

// A messageHolder is a node, whose messages wait from Hold to Release.
type messageHolder interface {
	Hold()
	Release()
}

// beginCommands is called before commands are carried out, and leave before their replies are sent. A connection that is busy
// alone goes on at once. One that finds another busy holds the messages back and yields, so that the rest add theirs.
func (s *sendCoalescer) beginCommands(node messageHolder) {
	alone := s.busy.Add(1) == 1
	if alone {
		return
	}
	chosen := s.yielding.CompareAndSwap(false, true)
	if !chosen {
		return
	}
	s.yielder.Offer(func() {
		node.Hold()
		runtime.Gosched()
		node.Release()
	})
	s.yielding.Store(false)
}

func (s *sendCoalescer) endCommands() { s.busy.Add(-1) }

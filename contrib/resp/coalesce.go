package resp

import (
	"runtime"
	"sync/atomic"

	"example.com/kvstore/internal/bridge"
)

// A sendCoalescer batches the messages that concurrent Redis commands send to other nodes.
//
// The node batches messages only for goroutines that it wakes itself, not for connections woken by the network
// poller. Without the coalescer, each command would cost a socket write, a packet and a wake-up of the other node.
type sendCoalescer struct {
	// busy counts the connections that are running commands on keys.
	busy atomic.Int32
	// yielding is set while a connection is delaying the node's outgoing messages.
	yielding atomic.Bool
	yielder  bridge.Courtesy
}

// A messageHolder is a node that delays its outgoing messages between Hold and Release.
type messageHolder interface {
	Hold()
	Release()
}

// beginCommands must be called before running commands, and endCommands before sending their replies. If no other
// connection is busy, beginCommands returns immediately. Otherwise it delays the node's messages and yields the
// CPU, so that other connections can add their messages.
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

package transport

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
)

// memConn is one end of a connection of a Network.
//
// Its events (open, message, end) are queued in an inbox, which the delivering
// goroutine drains unless another one already does. Handlers thus run one at a time and
// never under a lock.
type memConn struct {
	e      *memEndpoint
	h      Handler
	volume *byteCounters
	number uint64 // of the connection, for a reproducible order
	remote atomic.Pointer[Identity]

	mu            sync.Mutex // guards what follows
	peer          *memConn   // the other end, once it is known to be there
	queued        [][]byte   // sent before the connection was open
	inFlightBytes int        // sent, and not yet arrived or lost
	closeErr      error      // why the connection is over
	inbox         []func()
	running       bool

	finished bool // Closed was called; owned by the inbox
}

func (n *Network) newConn(e *memEndpoint, h Handler) *memConn {
	return &memConn{e: e, h: h, volume: byteCountersFor(h), number: n.conns.Add(1)}
}

func sortByNumber(cs []*memConn) {
	slices.SortFunc(cs, func(a, b *memConn) int { return cmp.Compare(a.number, b.number) })
}

// runSerially puts f into the inbox and empties that, unless somebody is at it already.
func (c *memConn) runSerially(f func()) {
	c.mu.Lock()
	c.inbox = append(c.inbox, f)
	if c.running {
		c.mu.Unlock()
		return
	}
	c.running = true
	for len(c.inbox) > 0 {
		f := c.inbox[0]
		c.inbox = c.inbox[1:]
		c.mu.Unlock()
		f()
		c.mu.Lock()
	}
	c.running = false
	c.mu.Unlock()
}

func (c *memConn) isOpen() bool { return c.remote.Load() != nil }

func (c *memConn) isClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closeErr != nil
}

func (c *memConn) remoteEnd() *memConn {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.peer
}

func (c *memConn) Remote() Identity {
	if id := c.remote.Load(); id != nil {
		return *id
	}
	return Identity{}
}

func (c *memConn) Send(head, body []byte) error {
	l := &c.e.cfg.Limits
	size := len(head) + len(body)
	if size > l.frameBytes() {
		return ErrTooLarge
	}
	msg := append(append(make([]byte, 0, size), head...), body...)
	c.mu.Lock()
	if why := c.closeErr; why != nil {
		c.mu.Unlock()
		if !c.isOpen() {
			return wrapErrDown(why) // the dial was refused
		}
		return ErrDown
	}
	if c.inFlightBytes > 0 && c.inFlightBytes+size > l.queueBytes() {
		c.mu.Unlock()
		return ErrBusy
	}
	c.inFlightBytes += size
	open := c.isOpen()
	if !open {
		c.queued = append(c.queued, msg)
	}
	c.mu.Unlock()
	if open {
		c.transmit(msg)
	}
	return nil
}

func (c *memConn) Queue(head, body []byte) error { return c.Send(head, body) }

func (c *memConn) Flush() {}

// Close ends the connection on this side now; Closed follows, and the other side
// learns of it if the message arrives.
func (c *memConn) Close() error {
	c.closeWithError(wrapErrClosed(nil), true)
	return nil
}

// transmit sends a message to the other end.
func (c *memConn) transmit(msg []byte) {
	o := c.remoteEnd()
	c.volume.sent.Add(uint64(len(msg)))
	c.e.n.transmitBytes(Link{c.e.name, o.e.name}, len(msg), func() { o.receive(msg) }, func() {
		c.mu.Lock()
		c.inFlightBytes -= len(msg)
		c.mu.Unlock()
	})
}

// markOpen lets the connection begin: at the accepting end when the dial arrives,
// at the dialing end when the answer does.
func (c *memConn) markOpen(theirs Identity) {
	c.runSerially(func() {
		c.mu.Lock()
		if c.closeErr != nil || c.isOpen() {
			c.mu.Unlock()
			return
		}
		c.remote.Store(&theirs)
		queued := c.queued
		c.queued = nil
		c.mu.Unlock()
		c.h.Opened(c)
		for _, msg := range queued {
			c.transmit(msg)
		}
	})
}

// receive is the arrival of a message. To a connection that is over it brings
// back the news of that; one that overtakes the answer to the dial brings it
// along.
func (c *memConn) receive(msg []byte) {
	if !c.isOpen() {
		c.markOpen(c.remoteEnd().e.cfg.Identity().withDefaultVersions())
	}
	msg = slices.Clone(msg) // a handler may write into it, and there may be copies
	c.runSerially(func() {
		if c.isClosed() {
			c.sendCloseToPeer()
			return
		}
		c.volume.received.Add(uint64(len(msg)))
		c.h.Receive(c, msg)
		clear(msg) // it dies with the return, so let that show
		c.h.BatchEnd(c)
	})
}

// closeWithError closes this end for the given reason; tell says whether the other one
// should hear of it.
func (c *memConn) closeWithError(reason error, notifyPeer bool) {
	c.mu.Lock()
	first := c.closeErr == nil
	if first {
		c.closeErr = reason
	}
	c.mu.Unlock()
	if !first {
		return
	}
	if notifyPeer {
		c.sendCloseToPeer()
	}
	c.e.n.o.Schedule(c.e.n.o.Now(), func() { c.runSerially(c.notifyClosed) })
}

// sendCloseToPeer tells the other end that this one is over.
func (c *memConn) sendCloseToPeer() {
	if o := c.remoteEnd(); o != nil {
		c.e.n.transmit(Link{c.e.name, o.e.name}, func() { o.closeWithError(wrapErrClosed(nil), false) }, nil)
	}
}

// notifyClosed tells the handler; it runs in the inbox.
func (c *memConn) notifyClosed() {
	if c.finished {
		return
	}
	c.finished = true
	reason := c.closeErr
	if c.isOpen() {
		reason = wrapErrClosed(reason)
	} else {
		reason = wrapErrDown(reason)
	}
	c.h.Closed(c, reason)
	c.e.remove(c)
}

package transport

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
)

// A memConn is one end of a connection in an in-memory Network.
//
// Calls to its Handler are queued in inbox, which only one goroutine drains at a time. Handler methods thus run
// sequentially, and never under a lock.
type memConn struct {
	e      *memEndpoint
	h      Handler
	volume *byteCounters
	// number is a sequence number that orders connections reproducibly.
	number uint64
	remote atomic.Pointer[Identity]
	// isAccepted is set if the other end has dialed.
	isAccepted bool

	mu sync.Mutex // guards the fields below
	// peer is the other end of the connection. It is nil until the dial is accepted.
	peer *memConn
	// queued holds the messages that were sent before the connection opened.
	queued [][]byte
	// inFlightBytes is the size of the sent messages that have been neither delivered nor dropped yet.
	inFlightBytes int
	closeErr      error // why the connection closed
	inbox         []func()
	running       bool

	// finished is set once Handler.Closed has been called. It needs no lock, because runSerially serializes all
	// access.
	finished bool
}

func (n *Network) newConn(e *memEndpoint, h Handler) *memConn {
	return &memConn{e: e, h: h, volume: byteCountersFor(h), number: n.conns.Add(1)}
}

func sortByCreationOrder(cs []*memConn) {
	slices.SortFunc(cs, func(a, b *memConn) int { return cmp.Compare(a.number, b.number) })
}

// runSerially queues f in the inbox and runs all queued functions, unless another goroutine is already running
// them.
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

func (c *memConn) queueBytes() int {
	if c.isAccepted && c.Remote().Role == RoleNode {
		return c.e.cfg.Limits.replyQueueBytes()
	}
	return c.e.cfg.Limits.queueBytes()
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
	if c.inFlightBytes > 0 && c.inFlightBytes+size > c.queueBytes() {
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

// Close closes this end immediately and schedules Handler.Closed. The other end learns of it only if the network
// delivers the notification.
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

// markOpen opens this end and sends the queued messages. The accepting end opens when the dial arrives, and the
// dialing end when the answer arrives.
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

// receive delivers an arriving message to the handler. If this end is closed, it notifies the sender instead. A
// message that overtakes the handshake's reply also opens the connection.
func (c *memConn) receive(msg []byte) {
	if !c.isOpen() {
		c.markOpen(c.remoteEnd().e.cfg.Identity().withDefaultVersions())
	}
	// Copy the message, because the handler may modify it and the network may deliver it again.
	msg = slices.Clone(msg)
	c.runSerially(func() {
		if c.isClosed() {
			c.sendCloseToPeer()
			return
		}
		c.volume.received.Add(uint64(len(msg)))
		c.h.Receive(c, msg)
		// Zero the message to expose handlers that keep it after returning.
		clear(msg)
		c.h.BatchEnd(c)
	})
}

// closeWithError closes this end for the given reason. If notifyPeer is set, it also notifies the other end.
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

// sendCloseToPeer notifies the other end that this end has closed.
func (c *memConn) sendCloseToPeer() {
	if o := c.remoteEnd(); o != nil {
		c.e.n.transmit(Link{c.e.name, o.e.name}, func() { o.closeWithError(wrapErrClosed(nil), false) }, nil)
	}
}

// notifyClosed calls Handler.Closed once. It must be called through runSerially.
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
	c.e.unregisterConn(c)
}

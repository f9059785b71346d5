package transport

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// Peer is the handle of one other node: one connection, made at the first call
// and made again, with growing pauses, whenever it is lost.
type Peer struct {
	m      *Mux
	addr   string
	calls  *pendingCalls
	trips  roundTripStats
	volume *byteCounters            // shared with its Bulk
	isBulk bool                     // it is the Bulk of another one
	link   atomic.Pointer[peerConn] // nil while there is no connection
	down   atomic.Bool              // the last connection failed, and no other is open yet
	// hadBulk says that the last open connection had a bulk one when it ended. The next one then dials that at
	// once. Otherwise a message that is too large for the first connection would go there each time, and end it again.
	hadBulk atomic.Bool

	mu struct {
		sync.Mutex
		closed         bool
		awaitingRedial bool // link.Closed is at work, or retry is running
		attempt        int
		retry          *time.Timer
		err            error // why down
	}
}

// Pauses between attempts to connect grow from the first to the second, with up
// to a half taken off at random.
const (
	minRedialBackoff = 50 * time.Millisecond
	maxRedialBackoff = 2 * time.Second
	// maxLeaveBackoffSteps bounds how far they grow with connections on which the other side said at
	// once that it leaves: it may be back soon.
	maxLeaveBackoffSteps = 3
)

// Addr is the address the peer was asked for by.
func (p *Peer) Addr() string { return p.addr }

// Up is false after a connection failed or was lost, until the next one is
// open. It is true when none was tried yet.
func (p *Peer) Up() bool { return !p.down.Load() }

// Err says why the peer is not up: nil when it is.
func (p *Peer) Err() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.err
}

// Remote is the identity of the node that answers at this address; the zero
// Identity while there is no connection.
func (p *Peer) Remote() Identity {
	if l := p.link.Load(); l != nil {
		return l.c.Remote()
	}
	return Identity{}
}

// Call sends a request of head+body. Both are copied before it returns. A
// non-nil error means that nothing was sent and c is never called; otherwise c
// is called exactly once, at the latest about sweepInterval after the deadline.
// The zero deadline is one hour away, which is also the furthest that the other
// side is told of.
func (p *Peer) Call(op uint8, deadline time.Time, head, body []byte, c Completion, tag uint64) error {
	l, err := p.connect()
	if err != nil {
		return err
	}
	if deadline.IsZero() {
		deadline = now().Add(maxRemaining)
	}
	remaining := until(deadline)
	if remaining <= 0 {
		return ErrDeadline
	}
	var distance time.Duration
	if _, stream := l.c.(*streamConn); stream { // on other connections ids must ascend: see window
		distance = max(p.RoundTrip(), time.Duration(p.m.maxRoundTrip.Load()))
	}
	id, ok := p.calls.claim(c, tag, int64(deadline.Sub(p.m.start)), distance)
	if !ok {
		p.m.count.busy.Add(1)
		return ErrBusy
	}
	p.m.armSweeper()
	if l.peerLeaving.Load() {
		// It may be that nobody waits for this one. See leave.
		if _, _, ours := p.calls.take(id); ours {
			return wrapErrDown(ErrLeaving)
		}
		return nil
	}
	if len(head)+len(body) > readBufferBytes {
		l.noteLargeMessage(len(head) + len(body))
	}
	if p.isBulk {
		l.noteBulkCall(remaining)
	}
	s := newScratch()
	s.b = append(appendCall(s.b, op, remaining, id), head...)
	err = l.c.Send(s.b, body)
	s.free()
	if err == nil {
		return nil
	}
	if _, _, ours := p.calls.take(id); !ours {
		return nil // the sweeper or the end of the connection has completed it
	}
	return p.countIfBusy(err)
}

// Send sends a one-way message of head+body. Both are copied before it returns.
// A nil error does not say that it will arrive.
func (p *Peer) Send(op uint8, head, body []byte) error {
	l, err := p.connect()
	if err != nil {
		return err
	}
	s := newScratch()
	s.b = append(appendOneWay(s.b, op), head...)
	err = l.c.Send(s.b, body)
	s.free()
	return p.countIfBusy(err)
}

func (p *Peer) countIfBusy(err error) error {
	if errors.Is(err, ErrBusy) {
		p.m.count.busy.Add(1)
	}
	return err
}

// Close gives the peer up: its connection is closed and not made again. A later
// Mux.Peer with the same address gives a new handle.
func (p *Peer) Close() {
	p.markClosed()
	if l := p.link.Load(); l != nil {
		l.c.Close()
	}
	p.m.removePeer(p)
}

// markClosed ends the redialing.
func (p *Peer) markClosed() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.closed = true
	p.mu.err = ErrShutdown
	p.down.Store(true)
	if p.mu.retry != nil {
		p.mu.retry.Stop()
	}
}

// connect gives the link to send on, and starts one if that was never tried. A
// peer that is down is left to the retries: the caller is told at once.
func (p *Peer) connect() (*peerConn, error) {
	if l := p.link.Load(); l != nil && !p.down.Load() {
		return l, nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.mu.closed:
		return nil, ErrShutdown
	case p.mu.err != nil:
		return nil, p.mu.err
	case p.mu.awaitingRedial:
		return nil, ErrDown
	case p.link.Load() == nil:
		p.dialLocked()
	}
	return p.link.Load(), nil
}

// dialLocked starts a connection. Dial does no I/O and calls no handler before
// it returns, so it may be called under the lock.
func (p *Peer) dialLocked() {
	p.m.count.dials.Add(1)
	l := &peerConn{p: p}
	l.c = p.m.ep.Dial(p.addr, l)
	p.link.Store(l)
}

func (p *Peer) redial() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.mu.closed {
		p.mu.awaitingRedial = false
		p.dialLocked()
	}
}

// sweepExpiredCalls completes expired calls and reports whether others are pending.
func (p *Peer) sweepExpiredCalls(t time.Time) (remain bool) {
	l := p.link.Load()
	left := l != nil && l.peerLeaving.Load()
	expired, remain := p.calls.expire(int64(t.Sub(p.m.start)), ErrDeadline)
	expired -= int(p.trips.expiredPings.Swap(0)) // or a ping would have a silent link closed under calls with more time
	p.m.count.expired.Add(uint64(expired))
	if l != nil {
		l.closeIfUnresponsive(expired, remain)
		if left && !remain {
			l.c.Close()
		}
	}
	return remain
}

// peerConn is one connection to a peer: the handler of what comes back on it.
type peerConn struct {
	p                  *Peer
	c                  Conn
	open               atomic.Bool
	peerLeaving        atomic.Bool // the other side is leaving
	receivedSinceSweep atomic.Bool // something arrived since the last sweep

	bulk bulkConn

	attempts int       // that it took; owned by p.mu
	openedAt time.Time // owned by p.mu

	holdingWrites bool // a batch of replies is waking callers; owned by the reader

	silence   silenceState
	sentLarge atomic.Pointer[largeMessage]
	// longestCall is the most time that a bulk call has got since none was pending, in nanoseconds.
	longestCall atomic.Int64
}

func (pc *peerConn) Opened(Conn) {
	pc.open.Store(true)
	pc.receivedSinceSweep.Store(true)
	p := pc.p
	needsBulk := p.hadBulk.Swap(false)
	if needsBulk {
		pc.bulk.getOrDial(p)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	pc.attempts, pc.openedAt, p.mu.attempt = p.mu.attempt, now(), 0
	if !p.mu.closed {
		p.mu.err = nil
		p.down.Store(false)
	}
}

func (pc *peerConn) Receive(c Conn, msg []byte) {
	if g := pc.p.m.coalescer; !pc.holdingWrites && g != nil && g.holdCredit.Load() > 0 {
		pc.holdingWrites = true
		g.holds.Add(1)
	}
	if !pc.receivedSinceSweep.Load() {
		pc.receivedSinceSweep.Store(true)
	}
	m, err := decodeMessage(msg)
	if err == nil && m.kind == kindLeave {
		pc.handleLeave()
		return
	}
	if err != nil || (m.kind != kindReply && m.kind != kindFail) {
		pc.p.m.count.malformed.Add(1)
		c.Close()
		return
	}
	done, tag, ok := pc.p.calls.take(m.id)
	switch {
	case !ok:
		pc.p.m.count.late.Add(1)
	case m.kind == kindFail:
		done.Complete(tag, nil, &RemoteError{Code: m.op, Text: string(m.body[:min(len(m.body), maxFailText)])})
	default:
		done.Complete(tag, m.body, nil)
	}
}

// handleLeave takes the peer out of use until it is dialed again. The connection stays open
// for what is pending: the sweeper closes it after that.
//
// Invariant: who looks for pending calls has seen left before. So a call that is claimed
// too late to be seen sees left itself, and is not sent.
func (pc *peerConn) handleLeave() {
	p := pc.p
	pc.peerLeaving.Store(true)
	p.mu.Lock()
	if now().Sub(pc.openedAt) < maxRedialBackoff {
		p.mu.attempt = min(pc.attempts, maxLeaveBackoffSteps)
	}
	if !p.mu.closed {
		p.mu.err = wrapErrDown(ErrLeaving)
	}
	p.down.Store(true)
	p.mu.Unlock()
	if p.calls.isIdle() {
		pc.c.Close()
	}
}

func (pc *peerConn) BatchEnd(Conn) {
	if pc.holdingWrites {
		pc.holdingWrites = false
		pc.p.m.Release()
	}
}

// Closed fails the calls of this connection before another one is started.
func (pc *peerConn) Closed(_ Conn, err error) {
	p := pc.p
	if pc.open.Load() {
		err = wrapErrClosed(err)
		if !p.isBulk {
			p.m.count.lost.Add(1)
		}
	} else {
		err = wrapErrDown(err)
	}
	p.mu.Lock()
	p.mu.awaitingRedial = true
	if !p.mu.closed {
		p.mu.err = wrapErrDown(err)
	}
	p.down.Store(true)
	p.link.Store(nil)
	p.mu.Unlock()

	p.calls.failAll(err)
	wasInUse := pc.bulk.closePermanently()
	if wasInUse {
		p.hadBulk.Store(true)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.mu.closed {
		p.mu.retry = time.AfterFunc(p.nextBackoffLocked(), p.redial)
	}
}

// nextBackoffLocked gives the pause before the next attempt. p.mu is held.
func (p *Peer) nextBackoffLocked() time.Duration {
	d := maxRedialBackoff
	if p.mu.attempt < 8 {
		d = min(minRedialBackoff<<p.mu.attempt, maxRedialBackoff)
	}
	p.mu.attempt++
	h := seededHash(p.m.cfg.Seed, p.m.Addr(), p.addr, uint64(p.mu.attempt))
	return d - time.Duration(h%uint64(d/2))
}

// bulkIdleTimeout is how long a bulk connection stays at least after its last use. It is closed within twice
// that, before a firewall forgets it. The odd rest avoids ties with other timers in a simulation.
const bulkIdleTimeout = 15*time.Second + 11*time.Nanosecond

// Bulk gives the handle to use for one call with a large request or reply, so that other calls do not queue
// behind it. That is a second connection to the same process, which is dialed at the first use and closed
// when it is idle, or with the first one. While it is not open, Bulk gives p itself.
func (p *Peer) Bulk() *Peer {
	l := p.link.Load()
	if l == nil || !l.open.Load() || !p.Up() {
		return p
	}
	if b := l.bulk.getOrDial(p); b != nil && b.Up() && b.Remote() == l.c.Remote() {
		return b
	}
	return p
}

// A bulkConn is the second connection of a link. Its lock comes before those of Mux and Peer.
type bulkConn struct {
	mu struct {
		sync.Mutex
		peer  *Peer // nil while nobody needs it
		idle  *time.Timer
		used  bool // since idle was set
		ended bool // the link is closed
	}
}

// getOrDial gives the bulk peer beside main, and dials it if there was none. It is nil after end.
func (b *bulkConn) getOrDial(main *Peer) *Peer {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.peer == nil && !b.mu.ended {
		b.mu.peer = main.m.newBulkPeer(main)
		b.mu.peer.Dial()
		b.mu.idle = time.AfterFunc(bulkIdleTimeout, b.closeIfIdle)
	}
	b.mu.used = true
	return b.mu.peer
}

// currentConn gives the connection, or nil if there is none.
func (b *bulkConn) currentConn() *peerConn {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.peer == nil {
		return nil
	}
	return b.mu.peer.link.Load()
}

func (b *bulkConn) closeIfIdle() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.peer != nil && (b.mu.used || !b.mu.peer.calls.isIdle()) {
		b.mu.used = false
		b.mu.idle.Reset(bulkIdleTimeout)
		return
	}
	b.closeLocked()
}

// closePermanently closes the connection for good. Whatever has ended the first one has probably hit this one too.
func (b *bulkConn) closePermanently() (wasInUse bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.ended = true
	wasInUse = b.mu.peer != nil
	b.closeLocked()
	return wasInUse
}

func (b *bulkConn) closeLocked() {
	if b.mu.peer != nil {
		b.mu.idle.Stop()
		b.mu.peer.Close()
		b.mu.peer = nil
	}
}

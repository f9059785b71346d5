package transport

import (
	"cmp"
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

// Peer is a handle to another node. Its connection is dialed on first use, and redialed with exponential backoff
// whenever it is lost.
type Peer struct {
	m      *Mux
	addr   string
	calls  *pendingCalls
	trips  roundTripStats
	volume *byteCounters // bytes sent and received, on both the main and the large-message connection
	// isBulk is set on the extra handle that Peer.Bulk creates for large messages.
	isBulk bool
	link   atomic.Pointer[peerConn] // nil while there is no connection
	// down is set from the failure of a connection until the next connection opens.
	down atomic.Bool
	// left is set from the peer's shutdown notice until the next connection opens.
	left atomic.Bool
	// hadBulk is set if the extra connection for large messages was in use when the main connection ended. The
	// extra connection is then redialed as soon as the main one reopens, so that retried large messages need not
	// use the main connection and stall it.
	hadBulk atomic.Bool

	mu struct {
		sync.Mutex
		closed bool
		// awaitingRedial is set from the end of a connection until the retry timer redials. It keeps calls from
		// dialing in the meantime.
		awaitingRedial bool
		attempt        int
		retry          *time.Timer
		err            error // why the peer is down
	}
}

// The delay between dials doubles from minRedialBackoff up to maxRedialBackoff. Jitter reduces it by up to half.
const (
	minRedialBackoff = 50 * time.Millisecond
	maxRedialBackoff = 2 * time.Second
	// maxLeaveBackoffSteps limits how often the redial delay doubles for a peer that is shutting down but still
	// accepts connections. Such a peer may restart soon.
	maxLeaveBackoffSteps = 3
)

// Addr returns the address that was passed to Mux.Peer.
func (p *Peer) Addr() string { return p.addr }

// Up reports whether the peer is considered reachable. It is true before the first dial, and false from a failed or
// lost connection until the next connection opens.
func (p *Peer) Up() bool { return !p.down.Load() }

// Left reports whether the peer has announced its shutdown with [Mux.Leave], and has not been reached since.
func (p *Peer) Left() bool { return p.left.Load() }

// Err returns the reason why the peer is down, or nil if it is up.
func (p *Peer) Err() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.mu.err
}

// Remote returns the identity of the connected node, or the zero Identity while there is no connection.
func (p *Peer) Remote() Identity {
	if l := p.link.Load(); l != nil {
		return l.c.Remote()
	}
	return Identity{}
}

// Call sends the request head+body. Both slices are copied before it returns. If Call returns an error, nothing was
// sent and c is never called. Otherwise c is called exactly once, no later than about 20 ms after the deadline. A
// zero deadline means one hour from now, which is also the longest timeout that is sent to the peer.
func (p *Peer) Call(op uint8, deadline time.Time, head, body []byte, c Completion, tag uint64) error {
	l, err := p.connect()
	if err != nil {
		return err
	}
	if deadline.IsZero() {
		deadline = time.Now().Add(maxCallTimeout)
	}
	remaining := time.Until(deadline)
	if remaining <= 0 {
		return ErrDeadline
	}
	var distance time.Duration
	if _, stream := l.c.(*streamConn); stream {
		// A distant peer needs more calls in flight, so let the limit on pending calls grow with the round-trip
		// time. Do this only on byte streams, which never duplicate messages. Other transports detect duplicates by
		// call ID, and the extra calls would break that, because their IDs come from a separate range.
		distance = max(p.RoundTrip(), time.Duration(p.m.maxRoundTrip.Load()))
	}
	id, ok := p.calls.addCall(c, tag, int64(deadline.Sub(p.m.start)), distance)
	if !ok {
		p.m.count.busy.Add(1)
		return ErrBusy
	}
	if !p.m.sweeper.IsTicking() {
		l.scheduleSweep(deadline, remaining)
	}
	if l.peerLeaving.Load() {
		// Withdraw the call. The peer is shutting down, and the connection may close before a reply could arrive.
		if _, _, ours := p.calls.takeCall(id); ours {
			return wrapErrDown(ErrLeaving)
		}
		return nil
	}
	if len(head)+len(body) > readBufferBytes {
		l.recordLargeMessageSize(len(head) + len(body))
	}
	if p.isBulk {
		l.recordBulkCallTimeout(remaining)
	}
	s := getScratchBuffer()
	s.b = append(appendCallHeader(s.b, op, remaining, id), head...)
	err = l.c.Send(s.b, body)
	s.free()
	if err == nil {
		return nil
	}
	if _, _, ours := p.calls.takeCall(id); !ours {
		// A timeout or the closing connection has already completed the call.
		return nil
	}
	return p.countBusyError(err)
}

// Send sends the one-way message head+body. Both slices are copied before it returns. A nil error does not
// guarantee delivery.
func (p *Peer) Send(op uint8, head, body []byte) error {
	l, err := p.connect()
	if err != nil {
		return err
	}
	s := getScratchBuffer()
	s.b = append(appendOneWayHeader(s.b, op), head...)
	err = l.c.Send(s.b, body)
	s.free()
	return p.countBusyError(err)
}

func (p *Peer) countBusyError(err error) error {
	if errors.Is(err, ErrBusy) {
		p.m.count.busy.Add(1)
	}
	return err
}

// Close closes the peer's connection and stops redialing. A later call of Mux.Peer with the same address returns a
// new handle.
func (p *Peer) Close() {
	p.markClosed()
	if l := p.link.Load(); l != nil {
		l.c.Close()
	}
	p.m.removePeer(p)
}

// Disconnect closes the peer's open connection, if any, and treats it as a failed dial: the address is dialed again
// with growing backoff, and until then Err wraps reason.
func (p *Peer) Disconnect(reason error) {
	l := p.link.Load()
	if l == nil || !l.open.Load() {
		return
	}
	p.mu.Lock()
	p.mu.attempt = max(p.mu.attempt, l.attempts)
	p.mu.Unlock()
	l.reject(reason)
}

// markClosed marks the peer as closed and stops redialing.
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

// connect returns the connection to send on, dialing it on first use. If the peer is down, connect fails
// immediately and leaves redialing to the retry timer.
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

// dialLocked starts a connection. Holding p.mu is safe, because Endpoint.Dial returns without doing I/O or calling
// a handler.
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

// sweepExpiredCalls fails the expired calls and reports whether any calls are still pending.
func (p *Peer) sweepExpiredCalls(t time.Time) (callsRemain bool) {
	l := p.link.Load()
	left := l != nil && l.peerLeaving.Load()
	var loneCallAge time.Duration
	if l != nil {
		loneCallAge = l.takeLoneCallAge(t)
	}
	expired, callsRemain := p.calls.failExpiredCalls(int64(t.Sub(p.m.start)), ErrDeadline)
	// Do not count expired pings as timed-out calls. Otherwise the connection could be closed as unresponsive while
	// real calls still have time left.
	expired -= int(p.trips.expiredPings.Swap(0))
	p.m.count.expired.Add(uint64(expired))
	if callsRemain && loneCallAge > 0 {
		p.m.sweeper.TickFromStartOf(loneCallAge)
	}
	if l != nil {
		// Cap the age, so that a long pause of this process does not count as the peer's silence.
		l.closeIfUnresponsive(expired, callsRemain, min(loneCallAge, maxSweepDelay))
		if left && !callsRemain {
			l.c.Close()
		}
	}
	return callsRemain
}

// A peerConn is one outbound connection to a peer. It is the Handler for the replies.
type peerConn struct {
	p    *Peer
	c    Conn
	open atomic.Bool
	// peerLeaving is set once the peer has announced its shutdown.
	peerLeaving        atomic.Bool
	receivedSinceSweep atomic.Bool
	// loneCallSentAt is when the call was sent for which sweeps are being skipped, in nanoseconds since the start of
	// the Mux. A received message or a sweep resets it to 0.
	loneCallSentAt atomic.Int64

	bulk bulkConn

	// attempts is the number of redials that it took to open this connection. It is guarded by p.mu.
	attempts int
	openedAt time.Time // guarded by p.mu
	// rejection is the reason why this side has closed a working connection. It is guarded by p.mu.
	rejection error

	// holdingWrites is set while outgoing writes are delayed until a batch of replies has been delivered. The
	// callers' next requests can then be sent in one system call. Only the connection's reader goroutine accesses
	// it.
	holdingWrites bool

	silence   peerSilenceTracker
	sentLarge atomic.Pointer[recentMaxMessageSize]
	// longestBulkTimeout is the longest timeout, in nanoseconds, of any call with a large message since the
	// connection was last idle.
	longestBulkTimeout atomic.Int64
}

func (pc *peerConn) reject(reason error) {
	pc.p.mu.Lock()
	pc.rejection = reason
	pc.p.mu.Unlock()
	pc.c.Close()
}

func (pc *peerConn) Opened(c Conn) {
	pc.open.Store(true)
	pc.receivedSinceSweep.Store(true)
	p := pc.p
	if verify := p.m.cfg.VerifyPeer; verify != nil {
		if err := verify(p.addr, c.Remote()); err != nil {
			pc.reject(err)
			return
		}
	}
	needsBulk := p.hadBulk.Swap(false)
	if needsBulk {
		pc.bulk.getOrDial(p)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	pc.attempts = p.mu.attempt
	pc.openedAt = time.Now()
	p.mu.attempt = 0
	if !p.mu.closed {
		p.mu.err = nil
		p.down.Store(false)
		p.left.Store(false)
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
	if pc.loneCallSentAt.Load() != 0 {
		pc.loneCallSentAt.Store(0)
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
	done, tag, ok := pc.p.calls.takeCall(m.id)
	switch {
	case !ok:
		pc.p.m.count.late.Add(1)
	case m.kind == kindFail:
		done.Complete(tag, nil, &RemoteError{Code: m.op, Text: string(m.body[:min(len(m.body), maxFailText)])})
	default:
		done.Complete(tag, m.body, nil)
	}
}

// handleLeave handles the peer's shutdown notice by marking the peer down until it is redialed. The connection is
// closed once its pending calls have ended.
//
// Invariant: peerLeaving is set before the check for pending calls. A call that is registered too late for that
// check therefore sees peerLeaving, and is not sent.
func (pc *peerConn) handleLeave() {
	p := pc.p
	pc.peerLeaving.Store(true)
	p.left.Store(true)
	p.mu.Lock()
	if time.Since(pc.openedAt) < maxRedialBackoff {
		p.mu.attempt = min(pc.attempts, maxLeaveBackoffSteps)
	}
	if !p.mu.closed {
		p.mu.err = wrapErrDown(ErrLeaving)
	}
	p.down.Store(true)
	p.mu.Unlock()
	if p.calls.isIdle() {
		pc.c.Close()
	} else {
		p.m.sweeper.Schedule(0)
	}
}

func (pc *peerConn) BatchEnd(Conn) {
	if pc.holdingWrites {
		pc.holdingWrites = false
		pc.p.m.Release()
	}
}

// Closed fails the connection's pending calls, and only then schedules a redial.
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
		p.mu.err = wrapErrDown(cmp.Or(pc.rejection, err))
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

// nextBackoffLocked counts a dial attempt and returns the delay before it. p.mu must be held.
func (p *Peer) nextBackoffLocked() time.Duration {
	d := maxRedialBackoff
	if p.mu.attempt < 8 {
		d = min(minRedialBackoff<<p.mu.attempt, maxRedialBackoff)
	}
	p.mu.attempt++
	h := seededHash(p.m.cfg.Seed, p.m.Addr(), p.addr, uint64(p.mu.attempt))
	return d - time.Duration(h%uint64(d/2))
}

// bulkIdleTimeout is how often the connection for large messages is checked, and closed if unused since the last
// check. This closes an idle connection before a firewall would drop it. The extra nanoseconds avoid ties with
// other timers in a simulation.
const bulkIdleTimeout = 15*time.Second + 11*time.Nanosecond

// Bulk returns the handle to use for one call with a large request or reply, so that other calls do not queue
// behind it. The handle uses a second connection to the same process, which is dialed on first use and closed when
// it is idle or the main connection ends. Until that connection is open, Bulk returns p itself.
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

// A bulkConn manages a peer's second connection, which carries large messages. Its mutex is acquired before Mux.mu
// and Peer.mu.
type bulkConn struct {
	mu struct {
		sync.Mutex
		peer *Peer // nil while the connection is not in use
		idle *time.Timer
		// used is set if the connection was used since the idle timer was last reset.
		used bool
		// ended is set once the main connection has closed.
		ended bool
	}
}

// getOrDial returns the peer's second connection, which carries large messages, and dials it if necessary. It
// returns nil after closePermanently.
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

// currentConn returns the connection for large messages, or nil if there is none.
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

// closePermanently closes the connection for large messages and prevents redials. It is called when the peer's main
// connection ends, because the same failure has probably affected both.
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

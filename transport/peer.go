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
	calls  *inFlight
	trips  roundTrips
	volume *volume              // shared with its Bulk
	second bool                 // it is the Bulk of another one
	link   atomic.Pointer[link] // nil while there is no connection
	down   atomic.Bool          // the last connection failed, and no other is open yet
	// hadBulk says that the last open connection had a bulk one when it ended. The next one then dials that at
	// once. Otherwise a message that is too large for the first connection would go there each time, and end it again.
	hadBulk atomic.Bool

	mu struct {
		sync.Mutex
		closed  bool
		waiting bool // link.Closed is at work, or retry is running
		attempt int
		retry   *time.Timer
		err     error // why down
	}
}

// Pauses between attempts to connect grow from the first to the second, with up
// to a half taken off at random.
const (
	minPause = 50 * time.Millisecond
	maxPause = 2 * time.Second
	// mostLeaves bounds how far they grow with connections on which the other side said at
	// once that it leaves: it may be back soon.
	mostLeaves = 3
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
		distance = max(p.RoundTrip(), time.Duration(p.m.furthest.Load()))
	}
	id, ok := p.calls.claim(c, tag, int64(deadline.Sub(p.m.start)), distance)
	if !ok {
		p.m.count.busy.Add(1)
		return ErrBusy
	}
	p.m.arm()
	if l.left.Load() {
		// It may be that nobody waits for this one. See leave.
		if _, _, ours := p.calls.take(id); ours {
			return down(ErrLeaving)
		}
		return nil
	}
	if len(head)+len(body) > readBuffer {
		l.noteLarge(len(head) + len(body))
	}
	if p.second {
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
	return p.refused(err)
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
	return p.refused(err)
}

func (p *Peer) refused(err error) error {
	if errors.Is(err, ErrBusy) {
		p.m.count.busy.Add(1)
	}
	return err
}

// Close gives the peer up: its connection is closed and not made again. A later
// Mux.Peer with the same address gives a new handle.
func (p *Peer) Close() {
	p.shut()
	if l := p.link.Load(); l != nil {
		l.c.Close()
	}
	p.m.forget(p)
}

// shut ends the redialing.
func (p *Peer) shut() {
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
func (p *Peer) connect() (*link, error) {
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
	case p.mu.waiting:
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
	l := &link{p: p}
	l.c = p.m.ep.Dial(p.addr, l)
	p.link.Store(l)
}

func (p *Peer) redial() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.mu.closed {
		p.mu.waiting = false
		p.dialLocked()
	}
}

// sweep completes expired calls and reports whether others are pending.
func (p *Peer) sweep(t time.Time) (remain bool) {
	l := p.link.Load()
	left := l != nil && l.left.Load()
	expired, remain := p.calls.expire(int64(t.Sub(p.m.start)), ErrDeadline)
	expired -= int(p.trips.expired.Swap(0)) // or a ping would have a silent link closed under calls with more time
	p.m.count.expired.Add(uint64(expired))
	if l != nil {
		l.watch(expired, remain)
		if left && !remain {
			l.c.Close()
		}
	}
	return remain
}

// link is one connection to a peer: the handler of what comes back on it.
type link struct {
	p     *Peer
	c     Conn
	open  atomic.Bool
	left  atomic.Bool // the other side is leaving
	heard atomic.Bool // something arrived since the last sweep

	bulk bulk

	attempts int       // that it took; owned by p.mu
	opened   time.Time // owned by p.mu

	holds bool // a batch of replies is waking callers; owned by the reader

	silence   silence
	sentLarge atomic.Pointer[largeMessage]
	// longestCall is the most time that a bulk call has got since none was pending, in nanoseconds.
	longestCall atomic.Int64
}

func (l *link) Opened(Conn) {
	l.open.Store(true)
	l.heard.Store(true)
	p := l.p
	needsBulk := p.hadBulk.Swap(false)
	if needsBulk {
		l.bulk.use(p)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	l.attempts, l.opened, p.mu.attempt = p.mu.attempt, now(), 0
	if !p.mu.closed {
		p.mu.err = nil
		p.down.Store(false)
	}
}

func (l *link) Receive(c Conn, msg []byte) {
	if g := l.p.m.gather; !l.holds && g != nil && g.trust.Load() > 0 {
		l.holds = true
		g.holds.Add(1)
	}
	if !l.heard.Load() {
		l.heard.Store(true)
	}
	m, err := decodeMessage(msg)
	if err == nil && m.kind == kindLeave {
		l.leave()
		return
	}
	if err != nil || (m.kind != kindReply && m.kind != kindFail) {
		l.p.m.count.malformed.Add(1)
		c.Close()
		return
	}
	done, tag, ok := l.p.calls.take(m.id)
	switch {
	case !ok:
		l.p.m.count.late.Add(1)
	case m.kind == kindFail:
		done.Complete(tag, nil, &RemoteError{Code: m.op, Text: string(m.body[:min(len(m.body), maxFailText)])})
	default:
		done.Complete(tag, m.body, nil)
	}
}

// leave takes the peer out of use until it is dialed again. The connection stays open
// for what is pending: the sweeper closes it after that.
//
// Invariant: who looks for pending calls has seen left before. So a call that is claimed
// too late to be seen sees left itself, and is not sent.
func (l *link) leave() {
	p := l.p
	l.left.Store(true)
	p.mu.Lock()
	if now().Sub(l.opened) < maxPause {
		p.mu.attempt = min(l.attempts, mostLeaves)
	}
	if !p.mu.closed {
		p.mu.err = down(ErrLeaving)
	}
	p.down.Store(true)
	p.mu.Unlock()
	if p.calls.idle() {
		l.c.Close()
	}
}

func (l *link) BatchEnd(Conn) {
	if l.holds {
		l.holds = false
		l.p.m.Release()
	}
}

// Closed fails the calls of this connection before another one is started.
func (l *link) Closed(_ Conn, err error) {
	p := l.p
	if l.open.Load() {
		err = lost(err)
		if !p.second {
			p.m.count.lost.Add(1)
		}
	} else {
		err = down(err)
	}
	p.mu.Lock()
	p.mu.waiting = true
	if !p.mu.closed {
		p.mu.err = down(err)
	}
	p.down.Store(true)
	p.link.Store(nil)
	p.mu.Unlock()

	p.calls.fail(err)
	wasInUse := l.bulk.end()
	if wasInUse {
		p.hadBulk.Store(true)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.mu.closed {
		p.mu.retry = time.AfterFunc(p.pauseLocked(), p.redial)
	}
}

// pauseLocked gives the pause before the next attempt. p.mu is held.
func (p *Peer) pauseLocked() time.Duration {
	d := maxPause
	if p.mu.attempt < 8 {
		d = min(minPause<<p.mu.attempt, maxPause)
	}
	p.mu.attempt++
	h := hash(p.m.cfg.Seed, p.m.Addr(), p.addr, uint64(p.mu.attempt))
	return d - time.Duration(h%uint64(d/2))
}

// bulkIdle is how long a bulk connection stays at least after its last use. It is closed within twice
// that, before a firewall forgets it. The odd rest avoids ties with other timers in a simulation.
const bulkIdle = 15*time.Second + 11*time.Nanosecond

// Bulk gives the handle to use for one call with a large request or reply, so that other calls do not queue
// behind it. That is a second connection to the same process, which is dialed at the first use and closed
// when it is idle, or with the first one. While it is not open, Bulk gives p itself.
func (p *Peer) Bulk() *Peer {
	l := p.link.Load()
	if l == nil || !l.open.Load() || !p.Up() {
		return p
	}
	if b := l.bulk.use(p); b != nil && b.Up() && b.Remote() == l.c.Remote() {
		return b
	}
	return p
}

// A bulk is the second connection of a link. Its lock comes before those of Mux and Peer.
type bulk struct {
	mu struct {
		sync.Mutex
		peer  *Peer // nil while nobody needs it
		idle  *time.Timer
		used  bool // since idle was set
		ended bool // the link is closed
	}
}

// use gives the bulk peer beside main, and dials it if there was none. It is nil after end.
func (b *bulk) use(main *Peer) *Peer {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.peer == nil && !b.mu.ended {
		b.mu.peer = main.m.unlisted(main)
		b.mu.peer.Dial()
		b.mu.idle = time.AfterFunc(bulkIdle, b.closeIfIdle)
	}
	b.mu.used = true
	return b.mu.peer
}

// link gives the connection, or nil if there is none.
func (b *bulk) link() *link {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.peer == nil {
		return nil
	}
	return b.mu.peer.link.Load()
}

func (b *bulk) closeIfIdle() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.peer != nil && (b.mu.used || !b.mu.peer.calls.idle()) {
		b.mu.used = false
		b.mu.idle.Reset(bulkIdle)
		return
	}
	b.closeLocked()
}

// end closes the connection for good. Whatever has ended the first one has probably hit this one too.
func (b *bulk) end() (wasInUse bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.ended = true
	wasInUse = b.mu.peer != nil
	b.closeLocked()
	return wasInUse
}

func (b *bulk) closeLocked() {
	if b.mu.peer != nil {
		b.mu.idle.Stop()
		b.mu.peer.Close()
		b.mu.peer = nil
	}
}

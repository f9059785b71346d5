package transport

import (
	"sync"
	"time"
)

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
func (b *bulk) end() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.ended = true
	b.closeLocked()
}

func (b *bulk) closeLocked() {
	if b.mu.peer != nil {
		b.mu.idle.Stop()
		b.mu.peer.Close()
		b.mu.peer = nil
	}
}

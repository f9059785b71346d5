package transport

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// MuxConfig configures a Mux. The first fields are those of Config.
type MuxConfig struct {
	Listen, Advertise string
	Identity          func() Identity
	ClusterKey        []byte
	TLS               *tls.Config
	NameOf            func(addr string) string
	Incognito         func(other Identity) bool
	Refused           func(remote string, err error)
	Limits            Limits
	// Handle is called for every call and one-way message that arrives, inline
	// in the connection's reader: it must not block. It may be nil for a node
	// that only calls others.
	Handle func(*Request)
	// Preview, if not nil, is shown calls that have arrived together, before Handle gets them one
	// by one, so that it can prefetch what they need. It must not block or keep them. Only
	// transports over byte streams call it.
	Preview func([]Preview)
	// Pings says that the peers answer or refuse an empty call of operation 0 at once. A connection that a
	// firewall has forgotten is then replaced within about two seconds.
	Pings bool
	// Compress is that of Config.
	Compress func(other Identity) bool
	// Seed makes the jitter of redials reproducible.
	Seed uint64
	// Clients, GetClientCAs, AsClient and Token are those of Config.
	Clients      Clients
	GetClientCAs func() *x509.CertPool
	AsClient     bool
	Token        string
	// Arrived and Departed, if not nil, are told of the beginning and the end of each accepted
	// connection. They must not block.
	Arrived, Departed func(Conn)
}

// Mux sends calls and one-way messages to other nodes and answers theirs.
type Mux struct {
	cfg       MuxConfig
	ep        Endpoint
	coalescer *writeCoalescer // nil unless ep has byte streams
	start     time.Time       // deadlines in rings count from here

	count struct{ busy, expired, late, lost, dials, malformed atomic.Uint64 }

	// maxRoundTrip is the longest RoundTrip to a peer of a client. Its calls to a near node may have to go on that far.
	maxRoundTrip atomic.Int64

	// armed: the sweeper's timer runs, or the sweeper itself. See sweep.
	sweeperArmed atomic.Bool
	timer        *time.Timer
	sweeps       sync.WaitGroup // one while armed

	mu struct {
		sync.Mutex // before Peer.mu, if both
		closed     bool
		peers      map[string]*Peer // by address
		order      []*Peer          // by creation, so that nothing depends on map order
		inbound    []Conn           // open, dialed by others
		leaving    bool
		drained    chan struct{} // closed, and set to nil, when inbound is empty while leaving
	}
}

// NewMux opens an endpoint of t.
func NewMux(t Transport, cfg MuxConfig) (*Mux, error) {
	m := &Mux{cfg: cfg, start: now()}
	m.mu.peers = make(map[string]*Peer)
	m.timer = time.AfterFunc(time.Hour, m.sweepExpiredCalls)
	m.timer.Stop()
	ep, err := t.Open(Config{
		Listen: cfg.Listen, Advertise: cfg.Advertise, Identity: cfg.Identity,
		ClusterKey: cfg.ClusterKey, TLS: cfg.TLS, NameOf: cfg.NameOf, Incognito: cfg.Incognito, Refused: cfg.Refused, Limits: cfg.Limits,
		Clients: cfg.Clients, GetClientCAs: cfg.GetClientCAs, AsClient: cfg.AsClient, Token: cfg.Token, Compress: cfg.Compress,
		Accept: func() Handler { return &inboundHandler{m: m} },
	})
	if err != nil {
		return nil, err
	}
	m.ep = ep
	if e, ok := ep.(*streamEndpoint); ok {
		m.coalescer = &e.coalescer
	}
	return m, nil
}

// Addr is the address that other nodes reach this one by.
func (m *Mux) Addr() string { return m.ep.Addr() }

// Peer gives the handle of the node at addr, the same one each time. It is
// dialed at the first call.
func (m *Mux) Peer(addr string) *Peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.mu.peers[addr]
	if p == nil {
		p = m.newPeerLocked(addr)
		m.mu.peers[addr] = p
	}
	return p
}

// newBulkPeer gives a further handle of the node that main leads to, which Peer does not return.
func (m *Mux) newBulkPeer(main *Peer) *Peer {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.newPeerLocked(main.addr)
	p.isBulk = true
	p.volume = main.volume
	return p
}

func (m *Mux) newPeerLocked(addr string) *Peer {
	p := &Peer{m: m, addr: addr, volume: new(byteCounters), calls: newPendingCalls(m.cfg.Limits.calls())}
	p.mu.closed = m.mu.closed
	m.mu.order = append(m.mu.order, p)
	return p
}

// removePeer drops a closed peer.
func (m *Mux) removePeer(p *Peer) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.peers[p.addr] == p {
		delete(m.mu.peers, p.addr)
	}
	order := make([]*Peer, 0, len(m.mu.order)) // a sweep may be reading the old one
	for _, q := range m.mu.order {
		if q != p {
			order = append(order, q)
		}
	}
	m.mu.order = order
}

// addInbound and departed keep the list of connections that others dialed.
func (m *Mux) addInbound(c Conn) {
	m.mu.Lock()
	m.mu.inbound = append(m.mu.inbound, c)
	if m.mu.leaving {
		_ = c.Send(appendLeave(nil), nil)
	}
	m.mu.Unlock()
	// The connection is in the list first, since whoever hears of it may call HangUp at once.
	if m.cfg.Arrived != nil {
		m.cfg.Arrived(c)
	}
}

func (m *Mux) removeInbound(c Conn) {
	if m.cfg.Departed != nil {
		m.cfg.Departed(c)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	i := slices.Index(m.mu.inbound, c)
	if i < 0 {
		return // it was never open
	}
	m.mu.inbound = slices.Delete(m.mu.inbound, i, i+1)
	if m.mu.drained != nil && len(m.mu.inbound) == 0 {
		close(m.mu.drained)
		m.mu.drained = nil
	}
}

// HangUp closes the connections that others have dialed, if unwanted says so of who they are.
func (m *Mux) HangUp(unwanted func(Identity) bool) {
	m.mu.Lock()
	all := slices.Clone(m.mu.inbound)
	m.mu.Unlock()
	for _, c := range all {
		if unwanted(c.Remote()) {
			c.Close()
		}
	}
}

// Leave drains inbound connections before Close, so that peers are not left with
// unknown outcomes. Each peer is told to send no more requests, and disconnects once
// its pending calls are answered; requests are handled as usual meanwhile. Leave
// returns when all have disconnected or the time is up. Peers that connect meanwhile
// are told the same, but a request sent just before Close may still be lost. Leave must
// not be called concurrently.
func (m *Mux) Leave(within time.Duration) {
	gone := make(chan struct{})
	m.mu.Lock()
	m.mu.leaving = true
	all := slices.Clone(m.mu.inbound)
	if len(all) > 0 {
		m.mu.drained = gone
	}
	m.mu.Unlock()
	if len(all) == 0 {
		return
	}
	for _, c := range all {
		_ = c.Send(appendLeave(nil), nil) // to one that is closed or does not read: it need not know
	}
	timer := time.NewTimer(within)
	defer timer.Stop()
	select {
	case <-gone:
	case <-timer.C:
	}
}

// Close closes all connections; pending calls end with ErrClosed. It waits for
// the last handler and completion, so it must not be called from one. It may be
// called twice.
func (m *Mux) Close() error {
	m.mu.Lock()
	m.mu.closed = true
	peers := m.mu.order
	m.mu.Unlock()
	for _, p := range peers {
		p.markClosed()
	}
	err := m.ep.Close() // every pending call is failed by its connection's end
	if m.timer.Stop() {
		m.sweeps.Done()
	}
	m.sweeps.Wait()
	return err
}

// sweepInterval is how often deadlines are looked at, and so how late a call
// may learn of its own. The odd rest keeps it from the instants in which a dial
// that began with the same call gives up: a simulation cannot tell which of two
// timers of one instant comes first.
const sweepInterval = 20*time.Millisecond + 7*time.Nanosecond

// armSweeper starts the sweeper. It is called after a call was claimed.
func (m *Mux) armSweeper() {
	if m.sweeperArmed.Load() || !m.sweeperArmed.CompareAndSwap(false, true) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.closed {
		return
	}
	m.sweeps.Add(1)
	m.timer.Reset(sweepInterval)
}

// sweepExpiredCalls completes the calls whose deadline has passed, and goes on as long as
// calls are pending.
//
// Invariant: when a call is pending, armed is true. A call is claimed before
// armed is read; armed is cleared before the rings are looked at again. So
// either the call sees that armed is false, or the sweeper sees the call.
func (m *Mux) sweepExpiredCalls() {
	defer m.sweeps.Done()
	m.mu.Lock()
	peers := m.mu.order
	closed := m.mu.closed
	m.mu.Unlock()
	if closed {
		return
	}
	t := now()
	remain := false
	for _, p := range peers {
		remain = p.sweepExpiredCalls(t) || remain
	}
	if !remain {
		m.sweeperArmed.Store(false)
		m.mu.Lock()
		peers = m.mu.order // there may be another one
		m.mu.Unlock()
		for _, p := range peers {
			remain = remain || !p.calls.isIdle()
		}
		if remain {
			m.armSweeper()
		}
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.mu.closed {
		m.sweeps.Add(1)
		m.timer.Reset(sweepInterval)
	}
}

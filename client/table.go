package client

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/bits"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
	"example.com/kvstore/transport"
)

// A table says where calls can go. It is immutable.
type table struct {
	epoch    uint64
	ring     *ring.Ring // may be nil
	zone     string     // the client's, if it was told
	routes   []*route
	byMember [][]*route // by lane and index in the ring; nil where there is none
	home     string     // the seed that is asked about the cluster
	ready    bool       // some route is
	since    time.Time  // when ready last changed
	settled  bool       // every address has answered or refused
	trouble  []error    // why addresses have no route
	replaced chan struct{}
}

// A route is a connection to a node that answers, with what that has told.
type route struct {
	wire.Layout
	peer   *transport.Peer
	mux    *transport.Mux // of the peer
	lane   int
	near   bool // it is in the client's data centre
	clock  *nodeClock
	health *health // the same for all routes to a node
}

func (m *members) tableLocked() *table {
	t := &table{epoch: m.mu.epoch, ring: m.mu.ring, zone: m.opts.Zone, settled: true, since: run.Now(), replaced: make(chan struct{})}
	if m.mu.first != nil {
		t.home = cmp.Or(m.mu.home, m.mu.first.Node)
	}
	for _, s := range m.mu.seeds {
		if s.err != nil {
			t.trouble = append(t.trouble, fmt.Errorf("%s: %w", s.name, s.err))
		} else if s.addrs == nil {
			t.settled, t.trouble = false, append(t.trouble, fmt.Errorf("%s: the DNS has given %w", s.name, errs.NoAnswer))
		}
	}
	for _, l := range m.mu.links {
		if l.route != nil {
			t.routes = append(t.routes, l.route)
			t.ready = t.ready || l.route.Ready
			continue
		}
		err := l.err
		if _, starting := errors.AsType[*transport.RemoteError](err); err == nil || starting || errors.Is(err, transport.ErrDeadline) {
			t.settled = false
			err = errs.NoAnswer
		}
		if l.lane == 0 {
			t.trouble = append(t.trouble, fmt.Errorf("%s: %w", l.addr, err))
		}
	}
	if old := m.table.Load(); old.ready == t.ready {
		t.since = old.since
	}
	for lane := 0; t.ring != nil && lane < len(m.lanes); lane++ {
		routes := make([]*route, len(t.ring.Nodes()))
		for _, r := range t.routes {
			if i := t.ring.Index(r.Node); i >= 0 && (routes[i] == nil || (r.lane == lane && r.Ready)) {
				routes[i] = r
			}
		}
		t.byMember = append(t.byMember, routes)
	}
	return t
}

// A wish says what kind of node a request needs.
type wish struct {
	token   uint64
	keyed   bool     // the token is that of a key
	local   bool     // only the client's data centre will do
	timed   bool     // it is a Get, whose time says how quick a node is
	bundled bool     // it is one of many writes: see bundle.go
	avoid   []string // nodes that have failed it, once for each time
}

// What speaks against a route. Each outweighs all before it.
const (
	costDistant = 1 << iota
	costSlow
	costNoOwner
	costFar
	costOpen
	costTried
	costSilent   = costTried << 5
	costNotReady = costSilent << 1
	costUseless  = costNotReady << 1
)

// choose gives the best route, or nil: that to the first of the nearest owners, if nothing speaks against it.
func (t *table) choose(w *wish, now instant) (best *route, least int) {
	least = costUseless
	consider := func(r *route, cost int) {
		if r.ClusterID == "" && t.ring != nil {
			return // it may join another cluster before the request arrives
		}
		cost += r.cost(w, now)
		if cost < least {
			best = r
			least = cost
		}
	}
	if t.ring != nil {
		lane, _ := bits.Mul64(w.token, uint64(len(t.byMember)))
		routes, owners := t.byMember[lane], t.ring.Owners(t.ring.Partition(w.token))
		quickest := time.Duration(math.MaxInt32)
		shortest := time.Hour
		inZone := false
		for _, i := range owners {
			if r := routes[i]; r != nil && r.near && r.Ready {
				quickest, shortest = min(quickest, max(r.health.mean(), r.peer.RoundTrip())), min(shortest, cmp.Or(r.peer.UsualRoundTrip(), shortest))
				inZone = inZone || t.inZone(i)
			}
		}
		distant := func(i int32) bool {
			if inZone {
				return !t.inZone(i)
			}
			return cluster.Distant(routes[i].peer.RoundTrip(), shortest)
		}
		if w.bundled {
			fit := func(i int32) bool {
				r := routes[i]
				return !r.Degraded && !r.health.slowerThan(quickest) && !distant(i) && r.cost(w, now) == 0
			}
			if r := bundle(routes, owners, fit); r != nil {
				return r, 0
			}
		}
		for _, i := range owners {
			if r := routes[i]; r == nil {
				continue
			} else if r.Degraded || (r.health.slowerThan(quickest) && !(w.timed && r.health.trialDue(now))) {
				consider(r, costSlow)
			} else if distant(i) {
				consider(r, costDistant)
			} else if consider(r, 0); least == 0 {
				break
			}
		}
	}
	for i := 0; least > costNoOwner && i < len(t.routes); i++ {
		consider(t.routes[(w.token+uint64(i))%uint64(len(t.routes))], costNoOwner)
	}
	return best, least
}

// inZone reports whether a member is in the zone that the client was told as its own.
func (t *table) inZone(member int32) bool {
	return t.zone != "" && t.ring.Nodes()[member].Zone == t.zone
}

func (r *route) cost(w *wish, now instant) (cost int) {
	if !r.peer.Up() || (w.local && !r.near) {
		return costUseless
	}
	if !r.near {
		cost += costFar
	}
	if r.health.open() && !r.health.trialDue(now) {
		cost += costOpen
	}
	for _, node := range w.avoid {
		if node == r.Node {
			cost += costTried
		}
	}
	if r.health.silent.Load() {
		cost += costSilent
	}
	if !r.Ready {
		cost += costNotReady
	}
	return cost
}

// to gives a route to a node, or nil.
func (t *table) to(node string) *route {
	if i := slices.IndexFunc(t.routes, func(r *route) bool { return r.Node == node && r.peer.Up() }); i >= 0 {
		return t.routes[i]
	}
	return nil
}

// unreachable is the error of a call that found no route. ended is why it stopped waiting, or nil.
func (t *table) unreachable(what string, ended error) error {
	if ended == errs.Closed {
		return ended
	}
	for _, err := range t.trouble {
		if len(t.routes) == 0 && errs.Is(err, transport.ErrBadToken, transport.ErrNoClients) {
			return fmt.Errorf("%w: %w", ErrDenied, err)
		}
		if len(t.routes) == 0 && errors.Is(err, ErrDenied) { // it was revoked, and is still connected
			return err
		}
	}
	replaced := len(t.routes) == 0 && slices.ContainsFunc(t.trouble, func(err error) bool { return errors.Is(err, transport.ErrWrongCluster) })
	return &unreachableError{"client: " + what + t.reasons(), ended, replaced}
}

// reasons tells why the first few addresses have no route.
func (t *table) reasons() string {
	const most = 5
	var b strings.Builder
	for _, err := range t.trouble[:min(len(t.trouble), most)] {
		b.WriteString("; " + strings.Replace(err.Error(), transport.ErrDown.Error()+": ", "", 1))
	}
	return b.String()
}

// An unreachableError is an ErrUnavailable that does not speak of owners.
type unreachableError struct {
	text  string
	ended error
	// replaced says that no node of the cluster answers, and one of another does, as after a restore.
	replaced bool
}

func (e *unreachableError) Error() string { return e.text }
func (e *unreachableError) Unwrap() error { return e.ended }

func (e *unreachableError) Is(target error) bool {
	return target == errs.Unavailable || (e.replaced && target == errs.Replaced)
}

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
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
	"example.com/kvstore/transport"
)

// A routingTable is an immutable snapshot of the reachable nodes and of which keys they own.
type routingTable struct {
	epoch  uint64
	ring   *ring.Ring // nil until a node has reported the ring
	zone   string     // the client's zone, from Options.Zone
	routes []*route
	// byMember holds the routes, indexed first by connection (see Options.Connections) and then by the member's
	// index in ring. An unreachable member's route is nil.
	byMember [][]*route
	// defaultNode is the ID of the seed used for status requests.
	defaultNode string
	// ready reports whether any connected node is ready.
	ready          bool
	readyChangedAt time.Time
	// allProbed reports whether every address has either responded or refused the connection.
	allProbed bool
	// addrErrors contains an error for each unreachable address.
	addrErrors []error
	// replaced is closed when a newer table is published.
	replaced chan struct{}
}

// A route is a working connection to a node, with the cluster layout that the node last reported.
type route struct {
	wire.ClusterLayout
	peer *transport.Peer
	mux  *transport.Mux // the Mux that owns peer
	lane int
	// near reports whether the node is in the client's data centre.
	near   bool
	clock  *nodeClockEstimate
	health *nodeHealth // shared by all routes to the node
}

func (m *memberTracker) buildTableLocked() *routingTable {
	t := &routingTable{
		epoch:          m.mu.epoch,
		ring:           m.mu.ring,
		zone:           m.opts.Zone,
		allProbed:      true,
		readyChangedAt: time.Now(),
		replaced:       make(chan struct{}),
	}
	if m.mu.first != nil {
		t.defaultNode = cmp.Or(m.mu.defaultNode, m.mu.first.Node)
	}
	for _, s := range m.mu.seeds {
		if s.err != nil {
			t.addrErrors = append(t.addrErrors, fmt.Errorf("%s: %w", s.name, s.err))
		} else if s.addrs == nil {
			t.allProbed = false
			t.addrErrors = append(t.addrErrors, fmt.Errorf("%s: DNS returned %w", s.name, errs.NoAnswer))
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
			t.allProbed = false
			err = errs.NoAnswer
		}
		if l.lane == 0 {
			t.addrErrors = append(t.addrErrors, fmt.Errorf("%s: %w", l.addr, err))
		}
	}
	if old := m.table.Load(); old.ready == t.ready {
		t.readyChangedAt = old.readyChangedAt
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

// routeCriteria describes which nodes suit a request.
type routeCriteria struct {
	token uint64
	// hasKey reports whether token is the hash of a key rather than a random number.
	hasKey bool
	// local restricts the request to the client's data centre.
	local bool
	// measuresLatency is set for a Get. Such a request is occasionally sent to a slow node, to see whether the node
	// has recovered.
	measuresLatency bool
	// bundled selects a node that is already handling other writes of this client, so that the writes share disk
	// syncs.
	bundled bool
	// avoid lists the nodes on which the request has failed, once per failure.
	avoid []string
}

// These penalties add up to a route's cost. Each outweighs all smaller penalties combined.
const (
	costDistant = 1 << iota
	costSlow
	// costIsolated only chooses among a key's owners, because a probe also fails if the other owners are down.
	costIsolated
	costNotOwner
	costOtherCentre
	costBreakerOpen
	costTried
	costUnresponsive = costTried << 5
	costNotReady     = costUnresponsive << 1
	costUnusable     = costNotReady << 1
)

// chooseRoute returns the route with the lowest cost, or nil if none is usable. Normally that is the route to the
// key's nearest replica, with ties broken by ring order.
func (t *routingTable) chooseRoute(criteria *routeCriteria, now monotonicTime) (best *route, minCost int) {
	minCost = costUnusable
	consider := func(r *route, cost int) {
		if r.ClusterID == "" && t.ring != nil {
			// Skip a node that has not joined a cluster yet. By the time the request arrives, it might have joined
			// the wrong one.
			return
		}
		cost += r.cost(criteria, now)
		if cost < minCost {
			best = r
			minCost = cost
		}
	}
	if t.ring != nil {
		lane, _ := bits.Mul64(criteria.token, uint64(len(t.byMember)))
		routes := t.byMember[lane]
		owners := t.ring.Owners(t.ring.Partition(criteria.token))
		quickest := time.Duration(math.MaxInt32)
		shortest := time.Hour
		inZone := false
		for _, i := range owners {
			if r := routes[i]; r != nil && r.near && r.Ready {
				quickest = min(quickest, max(r.health.meanLatency(), r.peer.RoundTrip()))
				shortest = min(shortest, cmp.Or(r.peer.UsualRoundTrip(), shortest))
				inZone = inZone || t.isInClientZone(i)
			}
		}
		distant := func(i int32) bool {
			if inZone {
				return !t.isInClientZone(i)
			}
			return cluster.IsMuchFarther(routes[i].peer.RoundTrip(), shortest)
		}
		if criteria.bundled {
			isEligible := func(i int32) bool {
				r := routes[i]
				return !r.Degraded && !r.health.isMuchSlowerThan(quickest) && !distant(i) && r.cost(criteria, now) == 0
			}
			if r := choosePreferredReplica(routes, owners, isEligible); r != nil {
				return r, 0
			}
		}
		for _, i := range owners {
			if r := routes[i]; r == nil {
				continue
			} else if r.Degraded || (r.health.isMuchSlowerThan(quickest) && !(criteria.measuresLatency && r.health.isRecoveryProbeDue(now))) {
				consider(r, costSlow)
			} else if distant(i) {
				consider(r, costDistant)
			} else {
				consider(r, 0)
				if minCost == 0 {
					break
				}
			}
		}
	}
	for i := 0; minCost > costNotOwner && i < len(t.routes); i++ {
		consider(t.routes[(criteria.token+uint64(i))%uint64(len(t.routes))], costNotOwner)
	}
	return best, minCost
}

// isInClientZone reports whether a member is in the client's Options.Zone.
func (t *routingTable) isInClientZone(member int32) bool {
	return t.zone != "" && t.ring.Nodes()[member].Zone == t.zone
}

func (r *route) cost(criteria *routeCriteria, now monotonicTime) (cost int) {
	if !r.peer.Up() || (criteria.local && !r.near) {
		return costUnusable
	}
	if !r.near {
		cost += costOtherCentre
	}
	if r.health.isolation.isIsolated.Load() {
		cost += costIsolated
	}
	if r.health.isBreakerOpen() && !r.health.isRecoveryProbeDue(now) {
		cost += costBreakerOpen
	}
	for _, node := range criteria.avoid {
		if node == r.Node {
			cost += costTried
		}
	}
	if r.health.unresponsive.Load() {
		cost += costUnresponsive
	}
	if !r.Ready {
		cost += costNotReady
	}
	return cost
}

// routeTo returns a connected route to the named node, or nil.
func (t *routingTable) routeTo(node string) *route {
	if i := slices.IndexFunc(t.routes, func(r *route) bool { return r.Node == node && r.peer.Up() }); i >= 0 {
		return t.routes[i]
	}
	return nil
}

// newUnreachableError returns the error for a call that found no route to a node. waitErr is the reason why the
// call stopped waiting for a route, or nil.
func (t *routingTable) newUnreachableError(summary string, waitErr error) error {
	if waitErr == errs.Closed {
		return waitErr
	}
	for _, err := range t.addrErrors {
		if len(t.routes) == 0 && errs.IsAny(err, transport.ErrBadToken, transport.ErrNoClients) {
			return fmt.Errorf("%w: %w", ErrDenied, err)
		}
		if len(t.routes) == 0 && errors.Is(err, ErrDenied) {
			// The node is still connected, but has revoked the client's credentials.
			return err
		}
	}
	replaced := len(t.routes) == 0 && slices.ContainsFunc(t.addrErrors,
		func(err error) bool { return errors.Is(err, transport.ErrWrongCluster) })
	return &unreachableError{"client: " + summary + t.formatAddrErrors(), waitErr, replaced}
}

// formatAddrErrors describes why the first few unreachable addresses failed.
func (t *routingTable) formatAddrErrors() string {
	const maxListed = 5
	var b strings.Builder
	for _, err := range t.addrErrors[:min(len(t.addrErrors), maxListed)] {
		b.WriteString("; " + strings.Replace(err.Error(), transport.ErrDown.Error()+": ", "", 1))
	}
	return b.String()
}

// An unreachableError reports that the client reached no suitable node. It matches ErrUnavailable, but has its own
// message.
type unreachableError struct {
	text    string
	waitErr error
	// clusterReplaced reports that only nodes of a different cluster respond, as happens after a restore.
	clusterReplaced bool
}

func (e *unreachableError) Error() string { return e.text }
func (e *unreachableError) Unwrap() error { return e.waitErr }

func (e *unreachableError) Is(target error) bool {
	return target == errs.Unavailable || (e.clusterReplaced && target == errs.Replaced)
}

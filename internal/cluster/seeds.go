package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/names"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

const (
	// lookupEvery is the time between two look-ups of a seed's name, and lookupEveryUnready that
	// while the node is not ready: what it waits for may be an address.
	lookupEvery        = 30 * time.Second
	lookupEveryUnready = time.Second
	// lookupSlow is how long a look-up may take until it is given as a reason.
	lookupSlow = 2 * time.Second
	// maxAddrs bounds the addresses of one name; what is beyond is left out.
	maxAddrs = 256
)

// seedList are the addresses to meet the cluster through. Names behind dns:// and
// srv:// are looked up again and again, since what they stand for moves.
type seedList struct {
	ownAddr string // this node's address, left out
	fixed   []string
	names   []*dnsSeed
	ready   func() bool // whether there is no hurry
	changed atomic.Bool // an address is new, and gossip does not know yet
	// homeEpoch is an epoch of the cluster that this node is known to belong to, until it has joined.
	// Its members count as seeds.
	homeEpoch atomic.Pointer[topology.Epoch]
}

func newSeeds(list []string, own string, ready func() bool) *seedList {
	s := &seedList{ownAddr: own, ready: ready}
	for _, seed := range list {
		if strings.Contains(seed, "://") {
			s.names = append(s.names, &dnsSeed{seed: seed})
		} else {
			s.fixed = append(s.fixed, seed)
		}
	}
	return s
}

// addrs gives the addresses known now, each once.
func (s *seedList) addrs() []string {
	var out []string
	add := func(list []string) {
		for _, a := range list {
			if a != s.ownAddr && !slices.Contains(out, a) {
				out = append(out, a)
			}
		}
	}
	add(s.fixed)
	for _, n := range s.names {
		add(n.cachedAddrs())
	}
	if home := s.homeEpoch.Load(); home != nil {
		add(s.memberAddrs(home))
	}
	return out
}

// configuredAddrs gives what the options name now, each address once and this node's too.
func (s *seedList) configuredAddrs() []string {
	addrs := slices.Clone(s.fixed)
	for _, n := range s.names {
		addrs = append(addrs, n.cachedAddrs()...)
	}
	return sortedUnique(addrs)
}

// memberAddrs gives the addresses at which the members of e joined, but for this node's.
func (s *seedList) memberAddrs(e *topology.Epoch) (addrs []string) {
	for i, member := range e.Members {
		if member.Addr != "" && member.Addr != s.ownAddr && !e.Standing(i).Lost {
			addrs = append(addrs, member.Addr)
		}
	}
	return addrs
}

// mayJoinThrough reports whether this node may join a cluster through addr. One that only home names may
// be another cluster's by now.
func (s *seedList) mayJoinThrough(addr string, cluster [16]byte) bool {
	home := s.homeEpoch.Load()
	return home == nil || home.Cluster == cluster || slices.Contains(s.fixed, addr) ||
		slices.ContainsFunc(s.names, func(n *dnsSeed) bool { return slices.Contains(n.cachedAddrs(), addr) })
}

// mayHaveOtherNodes reports whether there may be seeds beside this node.
func (s *seedList) mayHaveOtherNodes() bool { return len(s.names) > 0 || len(s.addrs()) > 0 }

// hasUnresolvedName reports whether a name has no address so far.
func (s *seedList) hasUnresolvedName() bool {
	return slices.ContainsFunc(s.names, func(n *dnsSeed) bool { return len(n.cachedAddrs()) == 0 })
}

// hasPendingLookup reports whether the first look-up of a name has not ended.
func (s *seedList) hasPendingLookup() bool {
	return slices.ContainsFunc(s.names, func(n *dnsSeed) bool { return len(n.cachedAddrs()) == 0 && n.unresolvedError() == nil })
}

// startResolvers starts a loop for each name that looks it up again and again.
func (s *seedList) startResolvers(life *run.Life) {
	for _, n := range s.names {
		life.Go(func() {
			for pause := time.Duration(0); life.Pause(pause); {
				if n.resolve(life.Context(), life.Logger) {
					s.changed.Store(true)
				}
				pause = lookupEveryUnready
				if s.ready() {
					pause = lookupEvery
				}
			}
		})
	}
}

// hostnameFor gives the name of the seed behind which the DNS has addr, or "". The certificate
// of the node there may be for either. Where instances come and go, the last look-up may lack a newcomer:
// with newcomers, the first such seed stands for all other addresses.
func (s *seedList) hostnameFor(addr string, newcomers bool) (fallback string) {
	for _, n := range s.names {
		name, ok := strings.CutPrefix(n.seed, "dns://")
		switch host, _, err := net.SplitHostPort(name); {
		case !ok || err != nil:
		case slices.Contains(n.cachedAddrs(), addr):
			return host
		case newcomers && fallback == "":
			fallback = host
		}
	}
	return fallback
}

// unresolvedErrors tells which names have no address, and why.
func (s *seedList) unresolvedErrors() (all errorList) {
	for _, n := range s.names {
		if err := n.unresolvedError(); err != nil {
			all = append(all, fmt.Errorf("%s: %w", n.seed, err))
		}
	}
	return all
}

// lookupErrors tells of the names whose last look-up has failed, also if they have addresses from an earlier one.
func (s *seedList) lookupErrors() (all []error) {
	for _, n := range s.names {
		n.mu.Lock()
		err := n.mu.err
		n.mu.Unlock()
		if err != nil {
			all = append(all, wording.Errorf("the seed %s is not found, so no node can meet the cluster through it; correct {Options.Seeds|--seeds} or the DNS: %w", n.seed, err))
		}
	}
	return all
}

// RollPause is how long a rolling restart is taken to pause between two nodes. What such a restart may be about to mend
// gets no advice for so long.
const RollPause = 5 * time.Minute

// checkFixedSeeds notes whether all seeds are addresses that have led to no member for RollPause. The members then find
// each other only by the addresses that they remember, and a new node with the same seeds finds nobody. It follows findPeerConflicts.
func (m *membership) checkFixedSeeds(v *View, now time.Time) {
	r := &m.reported
	exists := func(addr string) bool {
		if addr == m.seeds.ownAddr || slices.ContainsFunc(v.Nodes, func(n Node) bool { return n.Addr == addr }) {
			return true
		}
		hasOtherAdvice := (*r.conflicts.Load())[addr].kind != 0
		return hasOtherAdvice || v.Ring.Index(m.cluster.mux.Peer(addr).Remote().Node) >= 0
	}
	needsFixed := len(m.seeds.fixed) > 0 && len(m.seeds.names) == 0 && !v.Alone()
	if r.seedExisted.IsZero() || !needsFixed || slices.ContainsFunc(m.seeds.fixed, exists) {
		r.seedExisted = now
	}
	silence := now.Sub(r.seedExisted)
	r.seedsGone.Store(silence > RollPause)
	if silence < RollPause/2 {
		return
	}
	// A seed may be another name of a member, which nothing else has a reason to dial. One that is down is redialed anyway.
	for _, addr := range m.seeds.fixed {
		if p := m.cluster.mux.Peer(addr); p.Up() {
			p.Dial()
		}
	}
}

// A dnsSeed is a seed whose addresses the DNS has.
type dnsSeed struct {
	seed string
	mu   struct {
		sync.Mutex
		addrs []string  // of the last success
		err   error     // of the last look-up
		began time.Time // when the present look-up did; zero: there is none
	}
}

func (n *dnsSeed) cachedAddrs() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.addrs
}

// resolve looks the name up, once, and reports whether it stands for something new. When it
// is not found the addresses of the last success stay.
func (n *dnsSeed) resolve(ctx context.Context, log *slog.Logger) (changed bool) {
	n.mu.Lock()
	n.mu.began = run.Now()
	n.mu.Unlock()
	found, err := LookupSeed(ctx, n.seed)
	switch {
	case len(found) > 0: // some records may have been wrong
		err = nil
	case err == nil:
		err = errors.New("it has no address")
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if err != nil && n.mu.err == nil && ctx.Err() == nil {
		log.Warn("kvstore: a seed's name is not found; it is looked up again and again", "seed", n.seed, "err", err)
	}
	n.mu.began = time.Time{}
	n.mu.err = err
	if err != nil {
		return false
	}
	slices.Sort(found) // the order says nothing
	found = found[:min(len(found), maxAddrs)]
	changed = !slices.Equal(found, n.mu.addrs)
	n.mu.addrs = found
	return changed
}

// unresolvedError tells why there is no address; nil when there is one, or may be in a moment.
func (n *dnsSeed) unresolvedError() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case len(n.mu.addrs) > 0:
		return nil
	case n.mu.err != nil:
		return n.mu.err
	case !n.mu.began.IsZero() && run.Now().Sub(n.mu.began) > lookupSlow:
		return fmt.Errorf("no name server has answered for %v", run.Now().Sub(n.mu.began).Round(time.Second))
	}
	return nil
}

// LookupSeed gives the addresses behind a seed with a scheme.
func LookupSeed(ctx context.Context, seed string) ([]string, error) {
	scheme, name, _ := strings.Cut(seed, "://")
	var out []string
	if scheme == "srv" {
		found, err := names.Services(ctx, name)
		for _, r := range found {
			if r.Target == "." { // says that there is no such service (RFC 2782)
				continue
			}
			// The dot at the end keeps search domains away.
			target := r.Target
			if ip := strings.TrimSuffix(target, "."); isIP(ip) {
				target = ip
			}
			out = append(out, net.JoinHostPort(target, strconv.Itoa(int(r.Port))))
		}
		if len(found) > 0 && len(out) == 0 {
			return nil, errors.New("its record says that the service is not available")
		}
		return out, err
	}
	host, port, err := net.SplitHostPort(name)
	if err != nil {
		return nil, err
	}
	found, err := names.Hosts(ctx, host)
	for _, h := range found {
		out = append(out, net.JoinHostPort(h, port))
	}
	return out, err
}

func isIP(host string) bool {
	_, err := netip.ParseAddr(host)
	return err == nil
}

// A node that is not ready looks for the others and asks whether they can reach it. Each
// sender dials its own connections, so a node with a wrong address is heard but hears nobody.

const (
	// reachCheckInterval is the time between two looks for other nodes.
	reachCheckInterval = time.Second
	// maxReachQueries bounds the nodes that are asked whether they reach this one.
	maxReachQueries = 8
)

// reachability is what other nodes say about reaching this one.
type reachability struct {
	next time.Time // owned by the loop
	mu   struct {
		sync.Mutex
		why map[string]string // by the address of who was asked; "": it is reached
	}
}

// checkReachability connects to the seeds and the members, without backoff, and asks
// those that answer whether they reach this node.
func (m *membership) checkReachability(t time.Time) {
	if m.cluster.mux == nil || m.cluster.ready.Load() || t.Before(m.reach.next) {
		return
	}
	m.reach.next = t.Add(reachCheckInterval)
	v := m.cluster.View()
	asked := 0
	for _, addr := range m.contactAddrs() {
		p := m.cluster.mux.Peer(addr)
		id := p.Remote()
		switch {
		case id.Node == "":
			p.Dial()
		case id.Boot != m.cluster.store.Self.Actor:
			asked++
			if asked <= maxReachQueries {
				answered := func(body []byte, err error) { m.reach.recordReply(addr, body, err) }
				_ = p.Call(replica.OpReach, t.Add(m.cluster.life.MaxRequest), nil, nil, completionFunc(answered), 0)
				if v != nil && v.Self >= 0 && id.Cluster == v.Cluster && v.Ring.Index(id.Node) < 0 {
					m.notePeerEpoch(addr, v.Number+1) // the members that this node knows may all be gone
				}
			}
		case v == nil || !slices.ContainsFunc(v.Nodes, func(n Node) bool { return n.Addr == addr }):
			p.Close() // a name of this node too: the next connection may lead to another one
		}
	}
}

// isNonMember reports whether the node at a seed was no member when it was connected to.
func (m *membership) isNonMember(addr string) bool {
	return m.cluster.mux.Peer(addr).Remote().Cluster == [16]byte{}
}

// answerReach answers a node that asks whether it is reached. It runs in the connection's
// reader: what is not known yet the other one asks for again.
func (m *membership) answerReach(r *transport.Request) {
	if r.From.Addr == "" {
		r.Reply([]byte{replica.Reaching}, nil)
		return
	}
	m.notePeerEpoch(r.From.Addr, 0) // so that the connection is closed some day
	p := m.cluster.mux.Peer(r.From.Addr)
	id := p.Remote()
	err := p.Err()
	switch {
	case id.Boot == r.From.Boot && id.Node != "":
		r.Reply([]byte{replica.Reached}, nil)
	case id.Node != "":
		r.Reply([]byte{replica.Unreached}, fmt.Appendf(nil, "node %q answers there", id.Node))
	case err != nil:
		r.Reply([]byte{replica.Unreached}, []byte(disconnectReason(err)))
	default:
		p.Dial()
		r.Reply([]byte{replica.Reaching}, nil)
	}
}

// recordReply takes the answer of the node at addr. Older versions give none.
func (r *reachability) recordReply(addr string, body []byte, err error) {
	if err != nil || len(body) == 0 || body[0] == replica.Reaching {
		return
	}
	why := ""
	if body[0] == replica.Unreached {
		why = cmp.Or(string(body[1:]), "no reason given")
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.why == nil {
		r.mu.why = map[string]string{}
	}
	r.mu.why[addr] = why
}

// unreachableError tells which nodes do not reach this one, and why; nil when one does, or none
// has said.
func (m *membership) unreachableError() error {
	m.reach.mu.Lock()
	defer m.reach.mu.Unlock()
	var all []string
	for addr, why := range m.reach.mu.why {
		if why == "" {
			return nil
		}
		all = append(all, fmt.Sprintf("from %s: %s", addr, why))
	}
	if all == nil {
		return nil
	}
	slices.Sort(all)
	return wording.Errorf("others cannot reach this node at %s, the address that it tells them; set {Options.Advertise|--advertise} to one at which they can (%s)", m.cluster.mux.Addr(), strings.Join(all, "; "))
}

// disconnectReason is the cause of a connection's end in words, without what every such error says.
func disconnectReason(err error) string {
	return strings.TrimPrefix(err.Error(), transport.ErrDown.Error()+": ")
}

// winsockRefused is WSAECONNREFUSED. Windows gives it in the place of ECONNREFUSED, and no other
// system has an error of this number.
const winsockRefused syscall.Errno = 10061

// isConnRefused reports whether a dial has reached the machine, and no process there has the port.
func isConnRefused(err error) bool { return errs.Is(err, syscall.ECONNREFUSED, winsockRefused) }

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
	// lookupEvery is the time between two look-ups of a seed's name, and lookupSoon that
	// while the node is not ready: what it waits for may be an address.
	lookupEvery = 30 * time.Second
	lookupSoon  = time.Second
	// lookupSlow is how long a look-up may take until it is given as a reason.
	lookupSlow = 2 * time.Second
	// maxAddrs bounds the addresses of one name; what is beyond is left out.
	maxAddrs = 256
)

// seeds are the addresses to meet the cluster through. Names behind dns:// and
// srv:// are looked up again and again, since what they stand for moves.
type seeds struct {
	own   string // this node's address, left out
	fixed []string
	names []*seedName
	ready func() bool // whether there is no hurry
	fresh atomic.Bool // an address is new, and gossip does not know yet
	// home is an epoch of the cluster that this node is known to belong to, until it has joined.
	// Its members count as seeds.
	home atomic.Pointer[topology.Epoch]
}

func newSeeds(list []string, own string, ready func() bool) *seeds {
	s := &seeds{own: own, ready: ready}
	for _, seed := range list {
		if strings.Contains(seed, "://") {
			s.names = append(s.names, &seedName{seed: seed})
		} else {
			s.fixed = append(s.fixed, seed)
		}
	}
	return s
}

// addrs gives the addresses known now, each once.
func (s *seeds) addrs() []string {
	var out []string
	add := func(list []string) {
		for _, a := range list {
			if a != s.own && !slices.Contains(out, a) {
				out = append(out, a)
			}
		}
	}
	add(s.fixed)
	for _, n := range s.names {
		add(n.known())
	}
	if home := s.home.Load(); home != nil {
		add(s.addrsIn(home))
	}
	return out
}

// listed gives what the options name now, each address once and this node's too.
func (s *seeds) listed() []string {
	addrs := slices.Clone(s.fixed)
	for _, n := range s.names {
		addrs = append(addrs, n.known()...)
	}
	return distinct(addrs)
}

// addrsIn gives the addresses at which the members of e joined, but for this node's.
func (s *seeds) addrsIn(e *topology.Epoch) (addrs []string) {
	for i, member := range e.Members {
		if member.Addr != "" && member.Addr != s.own && !e.Standing(i).Lost {
			addrs = append(addrs, member.Addr)
		}
	}
	return addrs
}

// vouch reports whether this node may join a cluster through addr. One that only home names may
// be another cluster's by now.
func (s *seeds) vouch(addr string, cluster [16]byte) bool {
	home := s.home.Load()
	return home == nil || home.Cluster == cluster || slices.Contains(s.fixed, addr) ||
		slices.ContainsFunc(s.names, func(n *seedName) bool { return slices.Contains(n.known(), addr) })
}

// others reports whether there may be seeds beside this node.
func (s *seeds) others() bool { return len(s.names) > 0 || len(s.addrs()) > 0 }

// missing reports whether a name has no address so far.
func (s *seeds) missing() bool {
	return slices.ContainsFunc(s.names, func(n *seedName) bool { return len(n.known()) == 0 })
}

// unanswered reports whether the first look-up of a name has not ended.
func (s *seeds) unanswered() bool {
	return slices.ContainsFunc(s.names, func(n *seedName) bool { return len(n.known()) == 0 && n.trouble() == nil })
}

// watch starts a loop for each name that looks it up again and again.
func (s *seeds) watch(life *run.Life) {
	for _, n := range s.names {
		life.Go(func() {
			for pause := time.Duration(0); life.Pause(pause); {
				if n.look(life.Context(), life.Logger) {
					s.fresh.Store(true)
				}
				pause = lookupSoon
				if s.ready() {
					pause = lookupEvery
				}
			}
		})
	}
}

// nameOf gives the name of the seed behind which the DNS has addr, or "". The certificate
// of the node there may be for either. Where instances come and go, the last look-up may lack a newcomer:
// with newcomers, the first such seed stands for all other addresses.
func (s *seeds) nameOf(addr string, newcomers bool) (fallback string) {
	for _, n := range s.names {
		name, ok := strings.CutPrefix(n.seed, "dns://")
		switch host, _, err := net.SplitHostPort(name); {
		case !ok || err != nil:
		case slices.Contains(n.known(), addr):
			return host
		case newcomers && fallback == "":
			fallback = host
		}
	}
	return fallback
}

// trouble tells which names have no address, and why.
func (s *seeds) trouble() (all reasons) {
	for _, n := range s.names {
		if err := n.trouble(); err != nil {
			all = append(all, fmt.Errorf("%s: %w", n.seed, err))
		}
	}
	return all
}

// notFound tells of the names whose last look-up has failed, also if they have addresses from an earlier one.
func (s *seeds) notFound() (all []error) {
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
// each other only by the addresses that they remember, and a new node with the same seeds finds nobody. It follows findMisfits.
func (m *members) checkFixedSeeds(v *View, now time.Time) {
	r := &m.reported
	exists := func(addr string) bool {
		if addr == m.seeds.own || slices.ContainsFunc(v.Nodes, func(n Node) bool { return n.Addr == addr }) {
			return true
		}
		hasOtherAdvice := (*r.misfits.Load())[addr].misfit != 0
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

// A seedName is a seed whose addresses the DNS has.
type seedName struct {
	seed string
	mu   struct {
		sync.Mutex
		addrs []string  // of the last success
		err   error     // of the last look-up
		began time.Time // when the present look-up did; zero: there is none
	}
}

func (n *seedName) known() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.addrs
}

// look looks the name up, once, and reports whether it stands for something new. When it
// is not found the addresses of the last success stay.
func (n *seedName) look(ctx context.Context, log *slog.Logger) (news bool) {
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
	news = !slices.Equal(found, n.mu.addrs)
	n.mu.addrs = found
	return news
}

// trouble tells why there is no address; nil when there is one, or may be in a moment.
func (n *seedName) trouble() error {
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
	// seekEvery is the time between two looks for other nodes.
	seekEvery = time.Second
	// mostAsked bounds the nodes that are asked whether they reach this one.
	mostAsked = 8
)

// reach is what other nodes say about reaching this one.
type reach struct {
	next time.Time // owned by the loop
	mu   struct {
		sync.Mutex
		why map[string]string // by the address of who was asked; "": it is reached
	}
}

// seek connects to the seeds and the members, without backoff, and asks
// those that answer whether they reach this node.
func (m *members) seek(t time.Time) {
	if m.cluster.mux == nil || m.cluster.ready.Load() || t.Before(m.reach.next) {
		return
	}
	m.reach.next = t.Add(seekEvery)
	v := m.cluster.View()
	asked := 0
	for _, addr := range m.contacts() {
		p := m.cluster.mux.Peer(addr)
		id := p.Remote()
		switch {
		case id.Node == "":
			p.Dial()
		case id.Boot != m.cluster.store.Self.Actor:
			asked++
			if asked <= mostAsked {
				answered := func(body []byte, err error) { m.reach.note(addr, body, err) }
				_ = p.Call(replica.OpReach, t.Add(m.cluster.life.MaxRequest), nil, nil, completion(answered), 0)
				if v != nil && v.Self >= 0 && id.Cluster == v.Cluster && v.Ring.Index(id.Node) < 0 {
					m.hear(addr, v.Number+1) // the members that this node knows may all be gone
				}
			}
		case v == nil || !slices.ContainsFunc(v.Nodes, func(n Node) bool { return n.Addr == addr }):
			p.Close() // a name of this node too: the next connection may lead to another one
		}
	}
}

// outside reports whether the node at a seed was no member when it was connected to.
func (m *members) outside(addr string) bool {
	return m.cluster.mux.Peer(addr).Remote().Cluster == [16]byte{}
}

// answerReach answers a node that asks whether it is reached. It runs in the connection's
// reader: what is not known yet the other one asks for again.
func (m *members) answerReach(r *transport.Request) {
	if r.From.Addr == "" {
		r.Reply([]byte{replica.Reaching}, nil)
		return
	}
	m.hear(r.From.Addr, 0) // so that the connection is closed some day
	p := m.cluster.mux.Peer(r.From.Addr)
	id := p.Remote()
	err := p.Err()
	switch {
	case id.Boot == r.From.Boot && id.Node != "":
		r.Reply([]byte{replica.Reached}, nil)
	case id.Node != "":
		r.Reply([]byte{replica.Unreached}, fmt.Appendf(nil, "node %q answers there", id.Node))
	case err != nil:
		r.Reply([]byte{replica.Unreached}, []byte(reason(err)))
	default:
		p.Dial()
		r.Reply([]byte{replica.Reaching}, nil)
	}
}

// note takes the answer of the node at addr. Older versions give none.
func (r *reach) note(addr string, body []byte, err error) {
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

// unreached tells which nodes do not reach this one, and why; nil when one does, or none
// has said.
func (m *members) unreached() error {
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

// reason is the cause of a connection's end in words, without what every such error says.
func reason(err error) string {
	return strings.TrimPrefix(err.Error(), transport.ErrDown.Error()+": ")
}

// winsockRefused is WSAECONNREFUSED. Windows gives it in the place of ECONNREFUSED, and no other
// system has an error of this number.
const winsockRefused syscall.Errno = 10061

// nobodyListens reports whether a dial has reached the machine, and no process there has the port.
func nobodyListens(err error) bool { return errs.Is(err, syscall.ECONNREFUSED, winsockRefused) }

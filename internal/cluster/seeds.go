package cluster

import (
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
	"time"

	"example.com/kvstore/internal/base/names"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/topology"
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
				if pause = lookupSoon; s.ready() {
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
	n.mu.began, n.mu.err = time.Time{}, err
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

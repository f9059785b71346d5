package cluster

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/wording"
	"example.com/kvstore/transport"
)

// A seed or a member's address may lead to a node with which this one can never work. Both go on serving,
// since neither can tell which is the one to keep, and so no call shows that they are separate stores.

// A misfit is what is wrong with the node at an address.
type misfit int

const (
	foreignSeed   misfit = iota + 1 // a seed is of another cluster
	foreignMember                   // so is the node at a member's address
	twin                            // a seed runs on a copy of this node's directory
)

// misfitAdvice has the choices of package wording.
var misfitAdvice = map[misfit]string{
	foreignSeed: "a seed belongs to another cluster than this directory does: correct {Options.Seeds|--seeds}. " +
		"To leave this cluster and join that one, start with an empty directory",
	foreignMember: "at a member's address answers a node of another cluster. If that member has lost its directory, and was started without seeds, " +
		"it is a cluster of its own: stop it, and start it with an empty directory, its {NodeID|--node-id} and the other nodes as {Seeds|--seeds}",
	twin: "a seed runs under this node's name, on a copy of the same directory, and the two share no writes. " +
		"Keep one, and start the other with an empty directory and a {NodeID|--node-id} of its own",
}

// A sighting is the last handshake that showed a misfit.
type sighting struct {
	misfit misfit
	at     time.Time
}

// A sighting is renewed after askAgainAfter, and forgotten after misfitLasts. Handshakes in between may
// tell nothing, since a node hides its cluster during an inquiry.
const askAgainAfter, misfitLasts = 5 * time.Second, 30 * time.Second

// findMisfits looks at the connections to seeds and members, and logs each misfit when it appears.
func (m *members) findMisfits(v *View, now time.Time) {
	var before map[string]sighting
	if p := m.reported.misfits.Load(); p != nil {
		before = *p
	}
	found := map[string]sighting{}
	look := func(addr string, ifForeign misfit, attrs ...any) {
		if found[addr].misfit != 0 {
			return
		}
		s := m.sight(v, addr, ifForeign, before[addr], now)
		if s.misfit == 0 {
			return
		}
		found[addr] = s
		if s.misfit != before[addr].misfit {
			m.life.Logger.Error("kvstore: "+wording.Of(misfitAdvice[s.misfit]), attrs...)
		}
	}
	for i := range v.Nodes {
		if n := &v.Nodes[i]; n.Peer != nil {
			look(n.Addr, foreignMember, "peer", n.ID, "addr", n.Addr)
		}
	}
	for _, addr := range m.seeds.addrs() {
		look(addr, foreignSeed, "seed", addr)
	}
	m.reported.misfits.Store(&found)
}

// sight judges the node at an address by its last handshake, and gives the zero sighting if it fits.
func (m *members) sight(v *View, addr string, ifForeign misfit, before sighting, now time.Time) sighting {
	p := m.mux.Peer(addr)
	id := p.Remote()
	switch {
	case errors.Is(p.Err(), transport.ErrWrongCluster), v.foreign(&id):
		return sighting{ifForeign, now}
	case id.Cluster == v.Cluster && id.Node == m.store.Self.ID && id.Boot != m.store.Self.Actor:
		return sighting{twin, now}
	case id.Cluster == v.Cluster, now.Sub(before.at) > misfitLasts:
		return sighting{}
	case id.Node == "" && now.Sub(before.at) > askAgainAfter:
		p.Dial()
	}
	return before
}

// Faults tells what is wrong with this node's set-up although it serves, and what helps.
func (c *Cluster) Faults() (faults []error) {
	if c.clocks.wrong.Load() {
		faults = append(faults, errors.New(wrongClock))
	}
	if unfit := c.members.unfit.Load(); unfit != nil {
		faults = append(faults, fmt.Errorf("this node has joined, but will not start again with its options: %w", *unfit))
	}
	if c.Ready() { // Otherwise NotReady has these.
		faults = append(faults, c.members.seeds.notFound()...)
		if err := c.members.rejected.lately(); err != nil {
			faults = append(faults, wording.Errorf("%w; give all nodes the same {ClusterKey and authorities in TLS|--cluster-key and --tls-ca}, or stop that one", err))
		}
	}
	found := c.members.reported.misfits.Load()
	if found == nil {
		return faults
	}
	addrs := map[misfit][]string{}
	for _, addr := range slices.Sorted(maps.Keys(*found)) {
		kind := (*found)[addr].misfit
		addrs[kind] = append(addrs[kind], addr)
	}
	for _, kind := range slices.Sorted(maps.Keys(addrs)) {
		faults = append(faults, wording.Errorf("%s: "+misfitAdvice[kind], strings.Join(addrs[kind], ", ")))
	}
	return faults
}

package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

// A service without volumes comes back from its archive when empty nodes form a new cluster. But an instance that starts
// before the old ones have exited meets their cluster, and would wait for it for ever. So it starts again as if it had
// come later (rule: deserted). It owns no data, and the rules of founding and restoring guard what follows.

// abandonedAfter is how long the seeds must show that nobody is left. It outlasts a broken connection.
const abandonedAfter = 2 * time.Second

// ErrDeserted is an ErrReopen after which the directory is to be set aside, although its epoch has it as a member.
var ErrDeserted = fmt.Errorf("%w: the owners of the cluster that this node has met have stopped, and it is to come back from the archive; %w", errs.JoinRefused, ErrReopen)

// ComesBack reports whether empty nodes with this node's options restore the cluster by themselves.
func (c *Cluster) ComesBack() bool { return c.cfg.ComesBack }

// formerEpoch is the last epoch of the directory that this one replaces, or nil if that binds this node to no cluster.
func (m *membership) formerEpoch() *topology.Epoch {
	e := m.cluster.store.Self.Former
	if e != nil && m.cluster.cfg.ComesBack && fleet.Deserted(e) {
		return nil
	}
	return e
}

// mayBeAbandoned reports whether this node is a standby of owners that have said that they stop. v may be nil.
func (c *Cluster) mayBeAbandoned(v *View) bool {
	return c.cfg.ComesBack && c.mux != nil && v != nil && v.Self >= 0 && v.Members[v.Self].Weight == 0 && fleet.Deserted(v.Epoch)
}

// checkAbandoned fails once this node has been deserted for abandonedAfter.
func (m *membership) checkAbandoned(now time.Time) error {
	if !m.isAbandoned() {
		m.abandonedAt = time.Time{}
		return nil
	}
	m.abandonedAt = cmp.Or(m.abandonedAt, now)
	if now.Sub(m.abandonedAt) >= abandonedAfter {
		return ErrDeserted
	}
	if m.cluster.View() != nil { // It may only have missed the epoch in which the standbys took over.
		for _, addr := range m.seeds.addrs() {
			m.askForEpoch(addr)
		}
	}
	return nil
}

// isAbandoned reports whether this node waits for a cluster that none of its seeds can bring back.
func (m *membership) isAbandoned() bool {
	v := m.cluster.View()
	switch {
	case !m.cluster.cfg.ComesBack || m.cluster.mux == nil:
		return false
	case v == nil:
		isMember := func(id transport.Identity) bool { return id.Cluster != [16]byte{} || m.discovery.memberBoots[id.Boot] }
		return m.discovery.metMember && m.formerEpoch() == nil && m.noSeedMatches(isMember)
	case !m.cluster.mayBeAbandoned(v) || !m.isCurrentMember():
		return false
	}
	heardOf := m.cluster.Gossip()
	mayOwn := func(id transport.Identity) bool {
		i := v.Ring.Index(id.Node)
		if i < 0 { // A member that this node does not know is of a later epoch.
			return id.Cluster == v.Cluster
		}
		// A handshake from before a node joined names no cluster. Only gossip tells such a member from an
		// empty node that has its name.
		g, known := heardOf[id.Node]
		joinedSince := id.Cluster == [16]byte{} && known && g.State != gossip.Dead
		return v.Members[i].Weight > 0 && (id.Cluster == v.Cluster || joinedSince)
	}
	return m.noSeedMatches(mayOwn) && !slices.ContainsFunc(v.Nodes, func(n Node) bool { return !n.Local() && mayOwn(n.Peer.Remote()) })
}

// noSeedMatches reports whether each seed is known not to be of some kind. A silent one may be anything, since it may be cut off.
func (m *membership) noSeedMatches(matches func(transport.Identity) bool) bool {
	none := !m.seeds.hasUnresolvedName()
	for _, addr := range m.seeds.configuredAddrs() {
		if addr == m.seeds.ownAddr {
			continue
		}
		p := m.cluster.mux.Peer(addr)
		id := p.Remote()
		if id.Node == "" {
			p.Dial()
		}
		none = none && ((id.Node != "" && !matches(id)) || (id.Node == "" && isConnRefused(p.Err())))
	}
	return none
}

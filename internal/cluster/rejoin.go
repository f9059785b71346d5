package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/transport"
)

// This file handles a full restart of a cluster without persistent volumes (rule: deserted). Normally the new,
// empty instances form a cluster and restore the archive. But an instance that starts before the old ones have
// exited finds the old cluster, and would wait for it forever.
//
// Such an instance starts over once the old owners are gone. That is safe because it owns no data, and the usual
// rules for bootstrapping and restoring apply afterwards.

// abandonedAfter is how long all data owners must appear to be gone before a node without data gives up on its
// cluster and starts over. It is longer than a reconnect takes.
const abandonedAfter = 2 * time.Second

// ErrAbandoned means that all nodes that held the cluster's data have stopped, so this node must start over. The
// caller must set the data directory aside and reopen the node. It wraps ErrReopen.
var ErrAbandoned = fmt.Errorf("%w: the owners of the cluster that this node has met have stopped, "+
	"and it must be restored from the archive; %w", errs.JoinRefused, ErrReopen)

// RestoresAutomatically reports whether empty nodes with this node's options restore the cluster from the archive
// automatically.
func (c *Cluster) RestoresAutomatically() bool { return c.cfg.RestoresAutomatically }

// epochBeforeRejoin returns the last epoch that this node knew before its data was lost or set aside. It returns
// nil if the node has no cluster to rejoin.
func (m *membership) epochBeforeRejoin() *topology.Epoch {
	e := m.cluster.store.Self.FormerEpoch
	if e != nil && m.cluster.cfg.RestoresAutomatically && fleet.WillMostOwnersLoseDisks(e) {
		return nil
	}
	return e
}

// isStandbyOfStoppingCluster reports whether this node is a standby in a cluster in which most owners have announced their
// shutdown. v may be nil.
func (c *Cluster) isStandbyOfStoppingCluster(v *View) bool {
	isStandby := v != nil && v.Self >= 0 && v.Members[v.Self].Weight == 0
	return c.cfg.RestoresAutomatically && c.mux != nil && isStandby && fleet.WillMostOwnersLoseDisks(v.Epoch)
}

// failIfAllOwnersGone returns ErrAbandoned once all of the cluster's data owners have been gone for abandonedAfter.
func (m *membership) failIfAllOwnersGone(now time.Time) error {
	if !m.areAllOwnersGone() {
		m.abandonedAt = time.Time{}
		return nil
	}
	m.abandonedAt = cmp.Or(m.abandonedAt, now)
	if now.Sub(m.abandonedAt) >= abandonedAfter {
		return ErrAbandoned
	}
	if m.cluster.View() != nil {
		// Ask the seeds for a newer membership epoch before giving up on the cluster. Spare members may have taken
		// over the data without this node's knowledge.
		for _, addr := range m.seeds.addrs() {
			m.requestNewerEpochs(addr)
		}
	}
	return nil
}

// areAllOwnersGone reports whether this node is waiting in vain, because every member that stored data has stopped.
// It finds out by dialing its seeds.
func (m *membership) areAllOwnersGone() bool {
	v := m.cluster.View()
	switch {
	case !m.cluster.cfg.RestoresAutomatically || m.cluster.mux == nil:
		return false
	case v == nil:
		isMember := func(id transport.Identity) bool { return id.Cluster != [16]byte{} || m.discovery.memberBoots[id.Boot] }
		return m.discovery.metMember && m.epochBeforeRejoin() == nil && m.canRuleOutAllSeeds(isMember)
	case !m.cluster.isStandbyOfStoppingCluster(v) || !m.isCurrentMember():
		return false
	}
	heardOf := m.cluster.GossipStates()
	mayOwn := func(id transport.Identity) bool {
		i := v.Ring.Index(id.Node)
		if i < 0 {
			// The peer is not in the local member list. If it has this cluster's ID, it joined more recently and
			// may own data.
			return id.Cluster == v.Cluster
		}
		// The peer has a member's name. If its handshake had no cluster ID, there are two possibilities: the peer
		// joined after the handshake, or it is a new node that reuses a dead member's name. Use gossip to tell
		// which.
		g, known := heardOf[id.Node]
		joinedSince := id.Cluster == [16]byte{} && known && g.State != gossip.Dead
		return v.Members[i].Weight > 0 && (id.Cluster == v.Cluster || joinedSince)
	}
	return m.canRuleOutAllSeeds(mayOwn) && !slices.ContainsFunc(v.Nodes, func(n Node) bool { return !n.Local() && mayOwn(n.Peer.Remote()) })
}

// canRuleOutAllSeeds reports whether every other seed can be ruled out, either because it is down or
// because the predicate rejects it. A refused connection proves that a seed is down. A timeout does not, because
// the network may be partitioned.
func (m *membership) canRuleOutAllSeeds(matches func(transport.Identity) bool) bool {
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
		connected := id.Node != ""
		none = none && ((connected && !matches(id)) || (!connected && isConnRefused(p.Err())))
	}
	return none
}

package cluster

import (
	"fmt"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/replica"
	"example.com/kvstore/transport"
)

// Two processes may run under one member's name, each on a copy of its directory. If both could vote, two quorums
// might have no process in common. Members therefore reject the second process while they are connected to the
// first, or while gossip shows that the first is alive (rule: one-holder).

// findDuplicateOfSender returns the address of another live process that has the same node ID as the sender of r,
// or "" if there is none.
func (c *Cluster) findDuplicateOfSender(r *transport.Request) (duplicateAddr string) {
	v := c.View()
	if v == nil || r.From.Cluster == [16]byte{} {
		// This node or the sender is not a member yet. The join protocol has its own check for duplicate node IDs.
		return ""
	}
	i := v.Ring.Index(r.From.Node)
	if i < 0 || v.Nodes[i].Addr == r.From.Addr {
		return ""
	}
	n := &v.Nodes[i]
	holder := transport.Identity{}
	switch {
	case r.Op == replica.OpTopology && topology.OnlyLearns(r.Body) && (v.Predecessors(n.UID) != nil || v.Movable()):
	// Accept messages that only fetch or deliver agreed epochs, even from a duplicate. A duplicate has no other way
	// to learn that it has been replaced or removed.
	case n.Local() && c.Ready():
		holder = c.identity()
	case !n.Local() && c.isAliveButDisconnected(n):
		return n.Addr
	case !n.Local() && n.Up():
		holder = n.Peer.Remote()
	}
	if holder.Node != n.ID || holder.Boot == r.From.Boot {
		return ""
	}
	return n.Addr
}

// gossipLagIntervals is the number of gossip intervals for which gossip about a process may still arrive after it
// has exited.
const gossipLagIntervals = 3

// isAliveButDisconnected reports whether gossip shows that a member is still alive although this node has lost its
// connection to it.
func (c *Cluster) isAliveButDisconnected(n *Node) bool {
	if n.Dead || n.Peer.Remote().Node != "" || isConnRefused(n.Peer.Err()) {
		return false
	}
	g := c.GossipStates()[n.ID]
	connected := time.Unix(0, n.Health.connectedAt.Load())
	return g.Addr == n.Addr && time.Since(g.Seen) < c.cfg.SuspectAfter && g.Seen.Sub(connected) > gossipLagIntervals*c.cfg.GossipInterval
}

// refreshMemberHealth records which members are currently connected. It also forgets slow reads that happened long
// ago, so that reads stop avoiding those members.
func (m *membership) refreshMemberHealth(now time.Time) {
	for _, n := range m.cluster.View().Nodes {
		n.clearOldReadStall(now)
		if !n.Local() && n.Peer.Remote().Node != "" {
			n.Health.connectedAt.Store(now.UnixNano())
		}
	}
}

// A duplicateNodeError reports that members reject this node because another process, at addr, runs under the same
// name.
type duplicateNodeError struct {
	addr string
	// since is when members began to reject this node as a duplicate, and last is when one most recently did so.
	// After a pause in the rejections, both start over.
	since, last time.Time
}

// recordRejectionAsDuplicate records that a member rejected this node as a duplicate of the process at addr. This
// node stops serving if the voters that still answer it are no longer a majority.
func (m *membership) recordRejectionAsDuplicate(from *Node, addr string) {
	r := &duplicateNodeError{addr, time.Now(), time.Now()}
	if old := m.recentDuplicateNodeError(); old != nil {
		r.since = old.since
	}
	m.duplicate.Store(r)
	m.cluster.clocks.dropReading(from.ID)
	if m.cluster.clocks.countRespondingVoters() < replica.Majority(m.cluster.View().Voters()) {
		m.cluster.ready.Store(false)
		m.cluster.trusted.Store(false)
	}
	// This node may have been replaced by the other process that uses its ID. Ask for the next membership epoch to
	// find out.
	m.notifyLoopOfPeerEpoch(from.Addr, m.cluster.View().Number+1)
}

// recentDuplicateNodeError returns an error if a member has rejected this node in the last 2.5 gossip intervals
// because another process uses its ID.
func (m *membership) recentDuplicateNodeError() *duplicateNodeError {
	if r := m.duplicate.Load(); r != nil && time.Since(r.last) < 5*m.cluster.cfg.GossipInterval/2 {
		return r
	}
	return nil
}

// Error describes the conflict and how to resolve it.
func (r *duplicateNodeError) Error() string {
	return fmt.Sprintf("the members know a running node of this name at %s, so this directory may be a copy of that node's; "+
		"stop this node, or stop that one and start this one again", r.addr)
}

// stopServingIfDuplicate permanently takes this process out of service if it is not ready and another running
// process has the same node ID. If the duplicate kept waiting, it would take the original's place in the cluster as
// soon as the original restarted.
//
// It acts only after members have rejected this process for twice the failure detection timeout. If the original
// were dead, they would have noticed by then.
func (m *membership) stopServingIfDuplicate() error {
	r := m.recentDuplicateNodeError()
	if r == nil || r.last.Sub(r.since) < 2*m.cluster.cfg.failureDetectionTime() || m.cluster.Ready() {
		return nil
	}
	m.cluster.retired.Store(true)
	m.cluster.trusted.Store(false)
	return fmt.Errorf("%w: %w", errs.JoinRefused, r)
}

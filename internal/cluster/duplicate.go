package cluster

import (
	"fmt"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/topology"
	"example.com/kvstore/transport"
)

// Two processes may run under one member's name, each on a copy of its directory. If both
// counted, quorums would not intersect. So a member refuses the second one for as long as it is
// connected to the first, or hears of it from others (rule: one-holder).

// duplicateAddr gives the address of another live process with the sender's name, or "".
func (c *Cluster) duplicateAddr(r *transport.Request) string {
	v := c.View()
	if v == nil || r.From.Cluster == [16]byte{} { // the agreement of epochs judges joiners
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
	// It may be a directory that was replaced or dismissed, and has to learn that.
	case n.Local() && c.Ready():
		holder = c.identity()
	case !n.Local() && c.isAliveOnlyByGossip(n):
		return n.Addr
	case !n.Local() && n.Up():
		holder = n.Peer.Remote()
	}
	if holder.Node != n.ID || holder.Boot == r.From.Boot {
		return ""
	}
	return n.Addr
}

// gossipLagIntervals is for how many gossip intervals news of a process may still arrive after its end.
const gossipLagIntervals = 3

// isAliveOnlyByGossip reports whether gossip shows that a member lives on although this node has lost
// its connection to it.
func (c *Cluster) isAliveOnlyByGossip(n *Node) bool {
	if n.Dead || n.Peer.Remote().Node != "" || isConnRefused(n.Peer.Err()) {
		return false
	}
	g, connected := c.Gossip()[n.ID], time.Unix(0, n.Health.connectedAt.Load())
	return g.Addr == n.Addr && run.Since(g.Seen) < c.cfg.SuspectAfter && g.Seen.Sub(connected) > gossipLagIntervals*c.cfg.GossipInterval
}

// noteConnections notes to which members this node is connected now, and forgets old stalls.
func (m *membership) noteConnections(now time.Time) {
	for _, n := range m.cluster.View().Nodes {
		n.expireStall(now)
		if !n.Local() && n.Peer.Remote().Node != "" {
			n.Health.connectedAt.Store(now.UnixNano())
		}
	}
}

// A duplicateError is another process that some member takes for this node.
type duplicateError struct {
	addr        string
	since, last time.Time // this node was refused because of it, without a pause
}

// noteDuplicateRefusal takes in a member's refusal. A node that it leaves without a majority stops serving.
func (m *membership) noteDuplicateRefusal(from *Node, addr string) {
	r := &duplicateError{addr, run.Now(), run.Now()}
	if old := m.currentDuplicate(); old != nil {
		r.since = old.since
	}
	m.duplicate.Store(r)
	m.cluster.clocks.dropReading(from.ID)
	if m.cluster.clocks.knownClockCount() < replica.Majority(m.cluster.View().Voters()) {
		m.cluster.ready.Store(false)
		m.cluster.trusted.Store(false)
	}
	m.notePeerEpoch(from.Addr, m.cluster.View().Number+1) // perhaps this directory was replaced
}

// currentDuplicate is nil unless this node was refused in one of the last two or three rounds of gossip.
func (m *membership) currentDuplicate() *duplicateError {
	if r := m.duplicate.Load(); r != nil && run.Since(r.last) < 5*m.cluster.cfg.GossipInterval/2 {
		return r
	}
	return nil
}

// Error says what to do.
func (r *duplicateError) Error() string {
	return fmt.Sprintf("the members know a running node of this name at %s, so this directory may be a copy of its; stop this node, or stop that one and start this one again", r.addr)
}

// retireIfDuplicate retires a node that refusals have kept from being ready for longer than a dead rival
// can seem alive. Otherwise it would take over whenever the other one restarts.
func (m *membership) retireIfDuplicate() error {
	r := m.currentDuplicate()
	if r == nil || r.last.Sub(r.since) < 2*m.cluster.cfg.deadAfter() || m.cluster.Ready() {
		return nil
	}
	m.cluster.retired.Store(true)
	m.cluster.trusted.Store(false)
	return fmt.Errorf("%w: %w", errs.JoinRefused, r)
}

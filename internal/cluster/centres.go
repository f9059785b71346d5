package cluster

import (
	"slices"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
)

// A member that starts while the other data centres are out of reach finds no majority of the voters. If it
// finds one of those in its own centre, it is confined to that: its calls count on no far member, it is read only by
// near ones, and it has no part in ballots, rounds or epochs. So it serves the local levels as if it had never stopped,
// and nothing that all centres agree on rests on it (rule: confined).

// Confined reports whether only this node's data centre has vouched for it.
func (c *Cluster) Confined() bool { return c.confined.Load() }

// ReadyAtDefaults is Ready, unless this node is confined and its default levels need other data centres.
func (c *Cluster) ReadyAtDefaults() bool { return c.Ready() && (!c.Confined() || c.cfg.LocalLevels) }

// TrustedHere reports whether the members of this node's data centre may read it.
func (c *Cluster) TrustedHere() bool { return c.Confined() || c.Trusted() }

// Trusts reports whether the sender of a request may read this node.
func (r Request) Trusts() bool {
	return (r.cluster.Confined() && r.Near()) || r.cluster.Trusted()
}

// Near reports whether the sender is a member in this node's data centre.
func (r Request) Near() bool {
	v := r.cluster.View()
	i := v.Ring.Index(r.sender)
	return i >= 0 && v.Nodes[i].Near
}

// SpansCentres reports whether some member is in another data centre.
func (v *View) SpansCentres() bool {
	return slices.ContainsFunc(v.Nodes, func(n Node) bool { return !n.Near })
}

// votersInCentre is the number of voters in this node's data centre.
func (v *View) votersInCentre() (n int) {
	for i := range v.Nodes {
		if v.Nodes[i].Near && v.Standing(i).Votes() {
			n++
		}
	}
	return n
}

// updateConfinement confines a node that has looked for the other centres in vain, and frees one that a majority
// has admitted or that is disputed. A backup is never confined: its whole centre may have been put back.
func (m *membership) updateConfinement() {
	v := m.cluster.View()
	if v == nil || (!m.cluster.Confined() && m.admitted) {
		return
	}
	confined := !m.admitted && m.isCurrentMember() && !m.cluster.isLoadingRestore() && m.fatal.Load() == nil && !m.cluster.isDeparting()
	if !m.cluster.Confined() {
		confined = confined && run.Since(m.cluster.startedAt) > m.cluster.cfg.SuspectAfter && v.SpansCentres() && !m.cluster.store.Self.FromCopy &&
			m.cluster.clocks.hasCentreQuorum(v) && m.cluster.clocks.uncomparedReadings() == nil // in this order: readings arrive meanwhile
	}
	switch {
	case confined != m.cluster.Confined():
		m.cluster.ready.Store(m.cluster.Ready() && m.admitted)
		m.cluster.confined.Store(confined)
		m.confinedAt = run.Now()
		m.publishView()
	case confined && !m.cluster.Ready() && run.Since(m.confinedAt) > 2*m.cluster.cfg.GossipInterval && m.cluster.store.Clock.StartsIn() == 0:
		// By now it shares a time with its centre, and the nodes that started along with it are confined too.
		m.cluster.life.Logger.Warn("kvstore: no majority of the members is within reach; until it is, this node serves only the levels that its data centre can meet")
		m.cluster.ready.Store(true)
	}
	if m.cluster.ReadyAtDefaults() {
		m.startupOnce.Do(func() {
			m.readyAt = run.Now()
			close(m.startupDone)
		})
	}
}

// hasCentreQuorum reports whether the clocks that were read lately are a majority of the voters in this node's
// data centre, and not just its own. Unless one of them has kept the shared time, they must all agree.
func (c *clockMonitor) hasCentreQuorum(v *View) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expireLocked()
	others := 0
	kept := false
	agree := true
	for i := range v.Nodes {
		if r, read := c.mu.readings[v.Nodes[i].ID]; read && v.Nodes[i].Near {
			others = others + 1
			kept = kept || r.shared
			agree = agree && r.minSkew <= c.cluster.life.MaxClockOffset
		}
	}
	return (kept || agree) && isCentreQuorum(others, int(boolToUint64(v.isVoter(c.cluster.store.Self.ID))), v.votersInCentre())
}

// isCentreQuorum reports whether so many other voters of a data centre are enough for a node with 0 or 1 votes of its own.
func isCentreQuorum(others, own, voters int) bool {
	return others > 0 && others+own >= replica.Majority(voters)
}

// centreAwaitsData reports whether this node's calls are at local levels, and its data centre is still getting
// its first copy of the data.
func (c *Cluster) centreAwaitsData(v *View) bool {
	near := func(i int32) bool { return v.Nodes[i].Near }
	return c.cfg.LocalLevels && !v.Settled() && c.cfg.Weight > 0 && !slices.ContainsFunc(v.Ring.Owners(0), near)
}

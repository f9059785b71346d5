package cluster

import (
	"fmt"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/wording"
	"example.com/kvstore/transport"
)

// A stray node is alone in its cluster, although Options.Expect says that it is one of several, and has a seed in
// another cluster. Its callers take it for a part of that cluster, so it stops serving.
//
// Only a completed handshake proves that a seed has this node's key and cluster name. A handshake between two
// clusters fails before the key is checked, so the proof comes from the connection of a member list request, which
// omits this node's cluster ID (see foreign.go).

// strayNoticePeriod is how long a stray node, which no longer serves, waits before its error becomes final. The
// program may exit on that error, so other stray nodes must find this one first. That may take a DNS lookup. The
// other cluster may also still answer that this node is one of its members, which leads to better advice.
const strayNoticePeriod = 3 * lookupEveryUnready

// A strayCheck holds the state of the search for another cluster at the seeds.
type strayCheck struct {
	// found is set once the node is known to be a stray node. It may be read by any goroutine.
	found atomic.Pointer[error]

	// The following fields are owned by the membership loop.
	foundAt time.Time
	// pollUntil is the time until which the loop ticks often, to see the results of new handshakes.
	pollUntil time.Time
}

// isAloneButExpectsOthers reports whether this node is the only member in v, although it is configured as one of
// several. v may be nil.
func (c *Cluster) isAloneButExpectsOthers(v *View) bool {
	return c.cfg.Expect > 1 && v != nil && v.Self >= 0 && v.Alone()
}

// recheckSeeds runs after a node has connected or the seeds have changed. It makes a possible stray node dial its
// seeds without backoff or cooldown, because one of them may be about to exit.
func (m *membership) recheckSeeds(now time.Time) {
	if !m.cluster.isAloneButExpectsOthers(m.cluster.View()) || m.stray.found.Load() != nil {
		return
	}
	m.stray.pollUntil = now.Add(strayNoticePeriod)
	for _, addr := range m.seeds.addrs() {
		if !m.inquiries.byAddr[addr].pending {
			m.inquiries.forget(addr)
		}
		m.cluster.mux.Peer(addr).Dial()
	}
}

// findOtherClusterAtSeeds takes this node out of service if it is a stray node.
func (m *membership) findOtherClusterAtSeeds(now time.Time) {
	v := m.cluster.View()
	if !m.cluster.isAloneButExpectsOthers(v) || m.stray.found.Load() != nil {
		return
	}
	// Identify the nodes by their processes, because a seed may be an alias of the address that was asked.
	foreignBoots := map[uint64]bool{}
	for addr, request := range m.inquiries.byAddr {
		if !request.pending {
			continue
		}
		if id := m.cluster.mux.Peer(addr).Remote(); v.isOtherCluster(&id) {
			foreignBoots[id.Boot] = true
		}
	}
	for _, addr := range m.seeds.addrs() {
		p := m.cluster.mux.Peer(addr)
		switch id := p.Remote(); {
		case id.Node == "" && p.Err() == nil:
			p.Dial()
		case id.Node != "" && foreignBoots[id.Boot]:
			err := strayNodeError(addr)
			m.stray.found.Store(&err)
			m.stray.foundAt = now
			m.cluster.ready.Store(false)
			m.cluster.trusted.Store(false)
			// Nodes from which this one has hidden its cluster ID must reconnect to learn it.
			m.cluster.mux.HangUp(func(id transport.Identity) bool { return id.Role == transport.RoleNode && v.isOtherCluster(&id) })
			return
		}
	}
}

// stopServingIfStray returns an error once this node has been a stray node for strayNoticePeriod.
func (m *membership) stopServingIfStray(now time.Time) error {
	m.findOtherClusterAtSeeds(now)
	switch found := m.stray.found.Load(); {
	case found == nil:
	case !m.cluster.View().Alone():
		// A node has joined in the meantime, and a member of a larger cluster never stops because of another cluster.
		m.stray.found.Store(nil)
	case now.Sub(m.stray.foundAt) >= strayNoticePeriod:
		return fmt.Errorf("%w: %w", errs.JoinRefused, *found)
	}
	return nil
}

func strayNodeError(seed string) error {
	return wording.Errorf("this node is a cluster of its own, but expects other members, and its seed %s is in a different cluster. "+
		"Export its data first: start it without {Options.Seeds and Expect|--seeds and --expect}, and run 'kvctl export'. "+
		"Then start it with an empty directory and its current settings, and import the data. "+
		"To keep it apart instead, leave it without those two settings", seed)
}

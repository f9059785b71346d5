package move

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"time"

	"example.com/kvstore/gossip"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/topology"
)

// absenceTick is how often a voter notes whom it misses.
const absenceTick = 500 * time.Millisecond

// absenceLoop counts for how long members have been away. It sleeps unless this node votes under a policy.
func (m *Mover) absenceLoop() {
	var missed fleet.Absences
	for running := true; running; {
		v := m.cluster.View()
		if v != nil && v.Self >= 0 && v.Policy.Owners > 0 && v.Standing(int(v.Self)).Votes() {
			heardOf := m.cluster.Gossip()
			missed = missed.After(absenceTick, v.Epoch, func(i int) bool { return isAway(&v.Nodes[i], heardOf) })
		} else {
			missed = nil
		}
		m.mu.Lock()
		m.mu.missed = missed
		m.mu.Unlock()
		if missed != nil {
			running = m.life.Pause(absenceTick + m.store.Self.Jitter())
		} else {
			running = m.awaitNext(v, run.Forever)
		}
	}
}

// isAway reports whether the connection to a member, or gossip, leaves any doubt that it runs.
func isAway(n *cluster.Node, heardOf map[string]gossip.Member) bool {
	g, known := heardOf[n.ID]
	return !n.Local() && (!n.Up() || !known || g.State != gossip.Alive)
}

// MissingOwner names an owner of this data centre that does not answer or was given up, and whose disk a platform may
// delete at any moment. It gives "" if there is none.
func (m *Mover) MissingOwner(v *cluster.View) string {
	if v.Policy.Owners == 0 || v.Policy.Persistent {
		return ""
	}
	heardOf := m.cluster.Gossip()
	for i := range v.Nodes {
		n := &v.Nodes[i]
		if v.Members[i].Weight == 0 || !n.Near || n.Local() {
			continue
		}
		// A peer counts as up while the first attempt to connect takes its seconds, and if another instance has its address.
		if isAway(n, heardOf) || n.Peer.Remote().Node != n.ID || v.Standing(i).Lost {
			return n.ID
		}
	}
	return ""
}

// SetHeldBack notes whether this node turns its platform away because of a MissingOwner. The members then replace that
// owner at once, since a deploy or a scaling waits for it.
func (m *Mover) SetHeldBack(held bool) { m.heldBack.Store(held) }

func (m *Mover) missed() fleet.Absences {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.missed
}

// ownInstance is the part of this node's report that package fleet reads. It is empty while that has nothing to decide.
func (m *Mover) ownInstance(v *cluster.View) string {
	if !m.steers(v) && !m.Stopping() {
		return ""
	}
	engine := m.store.Engine().Metrics()
	free, err := m.cfg.FreeBytes()
	if err != nil {
		free = -1
	}
	b, _ := json.Marshal(fleet.Instance{Policy: m.cfg.Policy, Weight: m.cfg.Options.Weight, Stop: m.stop.Load(), Ready: m.cluster.Ready(),
		Uptime: run.Since(m.started), UsedBytes: int64(engine.HotBytes) + engine.MemtableBytes, FreeBytes: free, Missed: m.missed(),
		HeldBack: m.heldBack.Load()})
	return string(b)
}

// steers reports whether roles may have to change without a caller asking for it.
func (m *Mover) steers(v *cluster.View) bool {
	return v.Policy.Owners > 0 || m.cfg.Policy.Owners > 0 || anyStop(v)
}

func anyStop(v *cluster.View) bool {
	return slices.ContainsFunc(v.Standings, func(s topology.Standing) bool { return s.Stop != 0 })
}

// rolesInDoubt reports whether a survey may lead to other roles. A cluster in which all is well needs none.
func (m *Mover) rolesInDoubt(v *cluster.View) bool {
	downOrShortOfOwners := func(n cluster.Node) bool { return !n.Up() || fleet.Vacant(v.Epoch, n.Centre) }
	membersChange := anyStop(v) || len(m.missed()) > 0 || slices.ContainsFunc(v.Nodes, downOrShortOfOwners)
	return v.Policy != m.cfg.Policy || membersChange || fleet.Displaced(v.Epoch)
}

// steer is fleet.Steer of what the members have said.
func (s *survey) steer() (next *topology.Epoch, waiting, err error) {
	members := make([]fleet.Member, len(s.reports))
	for i, r := range s.reports {
		members[i] = fleet.Member{Report: r, Silent: s.epochs[i] == 0}
		if err := json.Unmarshal([]byte(cmp.Or(s.told[i].Instance, "{}")), &members[i].Instance); err != nil {
			return nil, nil, err
		}
	}
	return fleet.Steer(s.Epoch, members, func(ids []string) bool { return s.unsure(s.Ring, ids).Len() == 0 })
}

// adviseRoles tells why an owner that is away or stopping still has its place, or is nil.
func (m *Mover) adviseRoles(ctx context.Context, v *cluster.View) error {
	if !m.rolesInDoubt(v) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, progressWait+m.cluster.Distance(v))
	defer cancel()
	_, waiting, err := m.survey(ctx, v).steer()
	return cmp.Or(err, waiting, m.advisePolicy(v))
}

func (m *Mover) advisePolicy(v *cluster.View) error {
	if v.Policy == m.cfg.Policy {
		return nil
	}
	return wording.Errorf("this node's {Owners, Persistent and ReplaceAfter|--owners, --persistent and --replace-after} are not in force; give all members the same")
}

package move

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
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
			missed = missed.After(absenceTick, v.Epoch, func(i int) bool { return mayBeDown(&v.Nodes[i], heardOf) })
		} else {
			missed = nil
		}
		m.mu.Lock()
		m.mu.missed = missed
		m.mu.Unlock()
		if missed != nil {
			running = m.life.Pause(absenceTick + m.store.Self.Jitter())
		} else {
			running = m.awaitNextEpoch(v, run.Forever)
		}
	}
}

// mayBeDown reports whether the connection to a member, or gossip, leaves any doubt that it runs.
func mayBeDown(n *cluster.Node, heardOf map[string]gossip.Member) bool {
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
		if mayBeDown(n, heardOf) || n.Peer.Remote().Node != n.ID || v.Standing(i).Lost {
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

// encodeFleetInstance is the part of this node's report that package fleet reads. It is empty while that has nothing to decide.
func (m *Mover) encodeFleetInstance(v *cluster.View) string {
	if !m.managesRoles(v) && !m.Stopping() {
		return ""
	}
	engine := m.store.Engine().Metrics()
	free, err := m.cfg.FreeBytes()
	if err != nil {
		free = -1
	}
	b, _ := json.Marshal(fleet.Instance{Policy: m.cfg.Policy, Weight: m.cfg.Options.Weight, Stop: m.stopID.Load(), Ready: m.cluster.Ready(),
		Uptime: run.Since(m.started), UsedBytes: int64(engine.HotBytes) + engine.MemtableBytes, FreeBytes: free, Missed: m.missed(),
		HeldBack: m.heldBack.Load(), Patient: m.mayAwaitFullStop()})
	return string(b)
}

// managesRoles reports whether roles may have to change without a caller asking for it.
func (m *Mover) managesRoles(v *cluster.View) bool {
	return v.Policy.Owners > 0 || m.cfg.Policy.Owners > 0 || anyMemberStopping(v)
}

func anyMemberStopping(v *cluster.View) bool {
	return slices.ContainsFunc(v.Standings, func(s topology.Standing) bool { return s.Stop != 0 })
}

// rolesMayChange reports whether a survey may lead to other roles. A cluster in which all is well needs none.
func (m *Mover) rolesMayChange(v *cluster.View) bool {
	downOrShortOfOwners := func(n cluster.Node) bool { return !n.Up() || fleet.Vacant(v.Epoch, n.Centre) }
	membersChange := anyMemberStopping(v) || len(m.missed()) > 0 || slices.ContainsFunc(v.Nodes, downOrShortOfOwners)
	return v.Policy != m.cfg.Policy || membersChange || fleet.Displaced(v.Epoch)
}

// fleetMembers is what the members have said, for package fleet.
func (s *memberPoll) fleetMembers() ([]fleet.Member, error) {
	members := make([]fleet.Member, len(s.reports))
	for i, r := range s.reports {
		members[i] = fleet.Member{Report: r, Silent: s.epochs[i] == 0}
		if err := json.Unmarshal([]byte(cmp.Or(s.replies[i].Instance, "{}")), &members[i].Instance); err != nil {
			return nil, err
		}
	}
	return members, nil
}

// planRoles is fleet.Steer of what the members have said.
func (s *memberPoll) planRoles() (next *topology.Epoch, waiting, err error) {
	members, err := s.fleetMembers()
	if err != nil {
		return nil, nil, err
	}
	return fleet.Steer(s.Epoch, members, func(ids []string) bool { return s.partitionsAtRisk(s.Ring, ids).Len() == 0 })
}

// awaitsFullStop is fleet.AwaitsFullStop of what the members have said.
func (s *memberPoll) awaitsFullStop(next *topology.Epoch) bool {
	members, err := s.fleetMembers()
	return err == nil && fleet.AwaitsFullStop(s.Epoch, next, members)
}

// adviseRoles tells why an owner that is away or stopping still has its place, or is nil.
func (m *Mover) adviseRoles(ctx context.Context, v *cluster.View) error {
	if !m.rolesMayChange(v) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, progressTimeout+m.cluster.Distance(v))
	defer cancel()
	_, waiting, err := m.pollMembers(ctx, v).planRoles()
	return cmp.Or(err, waiting, m.advisePolicy(v))
}

func (m *Mover) advisePolicy(v *cluster.View) error {
	if v.Policy == m.cfg.Policy {
		return nil
	}
	return wording.Errorf("this node's {Owners, Persistent and ReplaceAfter|--owners, --persistent and --replace-after} are not in force; give all members the same")
}

// standbyStopTimeout is how long a node without data tries to tell of its stop and to deliver its hints.
// Nothing is lost if it fails.
const standbyStopTimeout = 3 * time.Second

// A stop that takes longer than firstStopLogDelay logs what it waits for, and again every stopLogInterval.
const firstStopLogDelay, stopLogInterval = 2 * time.Second, 10 * time.Second

// Stopping reports whether PrepareStop was called.
func (m *Mover) Stopping() bool { return m.stopID.Load() != 0 }

// fullStopTimeout is how long a stop that has to end with ctx lets its handover wait for a full stop. A handover that waits has
// taken less than that, so the other two thirds are enough to end it, or even to begin it again.
func (m *Mover) fullStopTimeout(ctx context.Context) time.Duration {
	within := m.cfg.StopWithin
	if deadline, bounded := ctx.Deadline(); bounded {
		within = min(within, deadline.Sub(run.Now()))
	}
	return within / 3
}

func (m *Mover) mayAwaitFullStop() bool {
	until := m.awaitFullStopUntil.Load()
	return until != nil && run.Now().Before(*until)
}

// PrepareStop returns no error when this node may close: see kvstore.DB.Shutdown. If ctx ends first it tells what
// it was waiting for. The view, which may be nil, is the one that it has judged last. checkSafe is
// kvstore.Status.CheckSafeToStop of this node.
func (m *Mover) PrepareStop(ctx context.Context, checkSafe func(context.Context) error) (*cluster.View, error) {
	m.awaitFullStopUntil.Store(new(run.Now().Add(m.fullStopTimeout(ctx))))
	m.stopID.Store(m.store.Self.Actor | 1)
	var waiting error
	logAt := run.Now().Add(firstStopLogDelay)
	for began, needed := run.Now(), false; ; {
		v := m.cluster.View()
		if v == nil || v.Self < 0 || v.Alone() {
			return v, nil
		}
		// A node that has to be opened again has no data that counts, and no member will answer it. Its platform
		// restarts it only when it has ended.
		_, err := m.cluster.Serving()
		if errors.Is(err, cluster.ErrReopen) {
			return nil, nil
		}
		why := m.advanceShutdown(ctx, v, checkSafe)
		// A step can take seconds, in which this node may have been made a successor.
		latest := m.cluster.View()
		if why == nil && latest.Number != v.Number {
			why = errors.New("the members are changing")
		}
		needed = needed || holdsDataOrVotes(v) || holdsDataOrVotes(latest)
		if ctx.Err() == nil || waiting == nil { // a step that was cut short tells nothing new
			waiting = WithOwnersHint(latest, why)
		}
		late := ctx.Err() != nil || run.Since(began) > standbyStopTimeout
		mayClose := why == nil && (late || !m.hasHintsToDeliver(v))
		switch {
		case mayClose, late && !needed:
			return latest, nil
		case ctx.Err() != nil:
			return latest, fmt.Errorf("%w; %w", waiting, run.Ended(ctx))
		}
		if waiting != nil && !run.Now().Before(logAt) {
			logAt = run.Now().Add(stopLogInterval)
			m.life.Logger.Info("kvstore: this node waits until the cluster can do without it", "reason", waiting)
		}
		_ = m.cluster.AwaitEpoch(ctx, v.Number+1, run.Now().Add(min(pollInterval(run.Since(began)), repollDelay)+m.store.Self.Jitter()))
	}
}

// WithOwnersHint adds to trouble, which may be nil, that Options.Owners exists, if a cluster without it
// waits for a member that has shut down. After a deploy with new names that member never comes back.
func WithOwnersHint(v *cluster.View, err error) error {
	if err == nil || v.Policy.Owners > 0 {
		return err
	}
	for i := range v.Nodes {
		n := &v.Nodes[i]
		hasShutDown := !n.Local() && !n.Up() && v.Standing(i).Stop != 0
		if hasShutDown && v.HoldsData(i) {
			return wording.Errorf("%w; if instances do not come back with their names and directories, set {Options.Owners|--owners}, so that they hand their data over", err)
		}
	}
	return err
}

// holdsDataOrVotes reports whether this node holds data or votes.
func holdsDataOrVotes(v *cluster.View) bool {
	return v.Self >= 0 && (v.HoldsData(int(v.Self)) || v.Standing(int(v.Self)).Votes())
}

// advanceShutdown does what is due. It returns nil if the node may close, and else what it waits for.
func (m *Mover) advanceShutdown(ctx context.Context, v *cluster.View, checkSafe func(context.Context) error) error {
	self := int(v.Self)
	switch {
	case !v.Roles:
		return checkSafe(ctx)
	case v.Policy.Owners == 0 && !v.HoldsData(self): // nobody will make it an owner
		return nil
	}
	switch fleet.NextStep(v.Epoch, self, m.stopID.Load(), func(i int) bool { return v.Nodes[i].Up() }) {
	case fleet.Announce:
		if next, _, _ := m.pollMembers(ctx, v).planRoles(); next != nil && m.cluster.Trusted() {
			_ = m.cluster.Propose(ctx, v, next) // the next step sees what was agreed
		}
		return errors.New("most owners have yet to agree that it stops")
	case fleet.HandOver:
		s := m.pollMembers(ctx, v)
		_, waiting, _ := s.planRoles()
		p := s.progress(wording.For(ctx))
		return fmt.Errorf("it has not handed its data over: %w", cmp.Or(waiting, errors.New(cmp.Or(p.Waiting, fmt.Sprintf("%d of %d replicas are copied", p.Partitions, p.Total)))))
	case fleet.AwaitTurn:
		return errors.New("another owner has stopped, and is not back yet")
	case fleet.TakeTurn:
		if err := checkSafe(ctx); err != nil {
			return err
		}
		next, err := fleet.WithTurn(v.Epoch, self)
		if err != nil {
			return err
		}
		_ = m.cluster.Propose(ctx, v, next)
		return errors.New("most owners have yet to agree that it is its turn")
	case fleet.Retire:
		if !m.pollMembers(ctx, v).hasMajority(v.Number) {
			return errors.New("most of the new owners have yet to learn that they have taken over")
		}
	}
	return nil
}

// hasHintsToDeliver reports whether this node keeps writes for a member that is up.
func (m *Mover) hasHintsToDeliver(v *cluster.View) bool {
	for uid, kept := range m.hints.Pending() {
		if kept.Hints > 0 && v.Reach(uid) != nil {
			return true
		}
	}
	return false
}

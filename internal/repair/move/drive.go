package move

import (
	"errors"
	"slices"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/cluster/fleet"
	"example.com/kvstore/topology"
)

const (
	// During a change, members are polled every minPollInterval at first. The interval grows to maxPollInterval as
	// the epoch ages.
	minPollInterval = 50 * time.Millisecond
	maxPollInterval = time.Second
	// Only the first maxDrivers live voters propose the next epoch, because more would just conflict. Each waits
	// driverStagger longer than the previous one, or more on a slow disk.
	maxDrivers    = 3
	driverStagger = 3 * time.Second
	// The move for a joining node starts minJoinBatchDelay after the last epoch, so that nodes started together
	// share one move. It waits up to maxJoinBatchDelay for joiners that are not ready.
	minJoinBatchDelay = 300 * time.Millisecond
	maxJoinBatchDelay = 3 * time.Second
)

// pollInterval returns the time until the next poll, for an epoch of the given age.
func pollInterval(age time.Duration) time.Duration {
	return min(max(age/8, minPollInterval), maxPollInterval)
}

// driveLoop proposes the epochs that bring the members to their goals. It sleeps while all goals are reached,
// unless roles are managed automatically.
func (m *Mover) driveLoop() {
	var epoch uint64
	var learned time.Time
	for {
		v := m.cluster.View()
		until := run.Forever
		if v != nil && v.Self >= 0 && (!v.Settled() || m.managesRoles(v)) {
			if v.Number != epoch {
				epoch = v.Number
				learned = run.Now()
				m.queue.ObserveEpoch(learned, v.Epoch)
			} else if next := m.nextEpochToPropose(v, run.Since(learned)); next != nil {
				// If the proposal fails, the next iteration computes it again.
				_ = m.cluster.Propose(m.life.Context(), v, next)
			}
			until = run.Now().Add(pollInterval(run.Since(learned)) + m.store.Self.Jitter())
		}
		if !m.awaitNextEpoch(v, until) {
			return
		}
	}
}

// nextEpochToPropose returns the epoch that this node should propose now, or nil. age is how long it has known the
// current epoch.
func (m *Mover) nextEpochToPropose(v *cluster.View, age time.Duration) *topology.Epoch {
	if next := m.withoutStaleJoinHolds(v); next != nil {
		return next
	}
	rank := driverRank(v)
	hasTurn := rank >= 0 && age >= time.Duration(rank)*m.store.Keys.SyncTime.ScaleTimeout(driverStagger)
	if !hasTurn || !m.cluster.Trusted() || m.cluster.ClockWrong() {
		return nil
	}
	if v.Settled() && !m.rolesMayChange(v) {
		return nil
	}
	s := m.pollMembers(m.life.Context(), v)
	switch next, _, err := s.planRoles(); {
	case next != nil && !v.Roles:
		// The proposal needs format 4. If a member's version is too old for that, continue below, so that moves are not
		// blocked.
		err = m.cluster.Propose(m.life.Context(), v, next)
		if !errors.Is(err, topology.ErrOlderMembers) {
			return nil
		}
	case next != nil || err != nil:
		return next
	}
	if v.Move == nil && v.Policy.Owners > 0 && age < minJoinBatchDelay {
		// Wait a moment, so that owners that stop together share one move.
		return nil
	}
	for i, r := range s.reports {
		joins := v.Standing(i).Joining && !v.Standing(i).Leaving
		mayBecomeFit := age < maxJoinBatchDelay && !r.Dead && !r.Fit()
		if v.Move == nil && joins && (age < minJoinBatchDelay || mayBecomeFit) {
			return nil
		}
	}
	// No horizon round has a horizon above this timestamp, and no write in flight is below it.
	next, _ := v.Advance(s.reports, m.store.Clock.StampIn(-m.life.MaxRequest))
	if next != nil && s.shouldAwaitClusterShutdown(next) {
		next = nil
	}
	switch {
	case next == nil && m.queue.ShouldRestartMove(run.Now(), v.Epoch, m.cfg.StopWithin):
		return v.Replan(s.reports)
	case next != nil && v.Move == nil && m.cluster.RestoresAutomatically() && fleet.IsMoveFutile(next):
		return nil
	}
	return next
}

// driverRank returns this node's position among the voters that propose epochs, or -1 if it is not one of them.
func driverRank(v *cluster.View) int {
	rank := 0
	for i := 0; i < len(v.Nodes) && rank < maxDrivers; i++ {
		if n := &v.Nodes[i]; n.Up() && v.Standing(i).Votes() && !v.Departing(i) {
			if n.Local() {
				return rank
			}
			rank++
		}
	}
	return -1
}

// withoutStaleJoinHolds returns an epoch that releases the joining nodes that this node holds back for calls that
// have ended. It returns nil if there are none.
func (m *Mover) withoutStaleJoinHolds(v *cluster.View) (next *topology.Epoch) {
	own := joinersHeldByThisNode(v)
	m.mu.Lock()
	wanted := slices.DeleteFunc(slices.Clone(own), func(id string) bool { return !slices.Contains(m.mu.holds, id) })
	m.mu.Unlock()
	if len(wanted) < len(own) {
		next, _ = v.WithHolds(m.store.Self.UID, wanted)
	}
	return next
}

func joinersHeldByThisNode(v *cluster.View) (ids []string) {
	for _, h := range v.Holds {
		if h.By == v.Members[v.Self].UID {
			ids = append(ids, h.ID)
		}
	}
	return ids
}

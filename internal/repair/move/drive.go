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
	// While a change is under way members are surveyed every minPollInterval at first, and less often,
	// down to every maxPollInterval, the longer an epoch lasts.
	minPollInterval, maxPollInterval = 50 * time.Millisecond, time.Second
	// The first drivers voters that are up propose the next step, each driverStagger later than
	// the one before, if their disks are quick. More would only get in each other's way.
	maxDrivers, driverStagger = 3, 3 * time.Second
	// A joiner's move begins minJoinBatchDelay after the last epoch, so that nodes which were started
	// together get their data in one move; or after maxJoinBatchDelay, if some are not ready.
	minJoinBatchDelay, maxJoinBatchDelay = 300 * time.Millisecond, 3 * time.Second
)

// pollInterval is the time to the next survey of an epoch of that age.
func pollInterval(age time.Duration) time.Duration {
	return min(max(age/8, minPollInterval), maxPollInterval)
}

// driveLoop brings the members to their goals. It sleeps while they are there, unless roles may have to change.
func (m *Mover) driveLoop() {
	var epoch uint64
	var learned time.Time
	for {
		v := m.cluster.View()
		until := run.Forever
		if v != nil && v.Self >= 0 && (!v.Settled() || m.managesRoles(v)) {
			if v.Number != epoch {
				epoch, learned = v.Number, run.Now()
				m.queue.Note(learned, v.Epoch)
			} else if next := m.nextEpochToPropose(v, run.Since(learned)); next != nil {
				_ = m.cluster.Propose(m.life.Context(), v, next) // else it is worked out again
			}
			until = run.Now().Add(pollInterval(run.Since(learned)) + m.store.Self.Jitter())
		}
		if !m.awaitNextEpoch(v, until) {
			return
		}
	}
}

// nextEpochToPropose is the epoch that this node should propose now, or nil.
func (m *Mover) nextEpochToPropose(v *cluster.View, age time.Duration) *topology.Epoch {
	if next := m.withoutStaleJoinHolds(v); next != nil {
		return next
	}
	rank := driverRank(v)
	hasTurn := rank >= 0 && age >= time.Duration(rank)*m.store.Keys.SyncTime.Stretch(driverStagger)
	if !hasTurn || !m.cluster.Trusted() || m.cluster.ClockWrong() {
		return nil
	}
	if v.Settled() && !m.rolesMayChange(v) {
		return nil
	}
	s := m.pollMembers(m.life.Context(), v)
	switch next, _, err := s.planRoles(); {
	case next != nil && !v.Roles: // an older member may rule format 4 out, which must not hold up the moves
		err = m.cluster.Propose(m.life.Context(), v, next)
		if !errors.Is(err, topology.ErrOlderMembers) {
			return nil
		}
	case next != nil || err != nil:
		return next
	}
	if v.Move == nil && v.Policy.Owners > 0 && age < minJoinBatchDelay { // owners that stop together share one move
		return nil
	}
	for i, r := range s.reports {
		joins := v.Standing(i).Joining && !v.Standing(i).Leaving
		mayBecomeFit := age < maxJoinBatchDelay && !r.Dead && !r.Fit()
		if v.Move == nil && joins && (age < minJoinBatchDelay || mayBecomeFit) {
			return nil
		}
	}
	// No round has a horizon above this stamp, and no write that is under way lies below it.
	next, _ := v.Advance(s.reports, m.store.Clock.In(-m.life.MaxRequest))
	if next != nil && s.awaitsFullStop(next) {
		next = nil
	}
	switch {
	case next == nil && m.queue.BeginsAgain(run.Now(), v.Epoch, m.cfg.StopWithin):
		return v.Replan(s.reports)
	case next != nil && v.Move == nil && m.cluster.ComesBack() && fleet.Futile(next):
		return nil
	}
	return next
}

// driverRank is this node's place among the drivers, or -1.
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

// withoutStaleJoinHolds gives an epoch without those of this node's holds that no call waits for any more,
// or nil if there are none.
func (m *Mover) withoutStaleJoinHolds(v *cluster.View) (next *topology.Epoch) {
	own := ownJoinHolds(v)
	m.mu.Lock()
	wanted := slices.DeleteFunc(slices.Clone(own), func(id string) bool { return !slices.Contains(m.mu.holds, id) })
	m.mu.Unlock()
	if len(wanted) < len(own) {
		next, _ = v.WithHolds(m.store.Self.UID, wanted)
	}
	return next
}

func ownJoinHolds(v *cluster.View) (ids []string) {
	for _, h := range v.Holds {
		if h.By == v.Members[v.Self].UID {
			ids = append(ids, h.ID)
		}
	}
	return ids
}

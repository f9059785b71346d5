package repair

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

const (
	// firstRoundDelay is the time from startup to the first horizon round, the protocol that advances tombstone GC.
	// The odd value avoids ties with the 5-second anti-entropy timer, so that simulations are deterministic.
	firstRoundDelay = 17 * time.Second
	// roundInterval is the time between two attempts to advance a partition's tombstone GC horizon.
	roundInterval = 30 * time.Second
	// singleNodeInterval replaces roundInterval in a cluster of one node.
	singleNodeInterval = 11 * time.Second
	// secondRoundDelay separates two consecutive horizon rounds, so that the second picks a later timestamp than
	// the first.
	secondRoundDelay = 3 * time.Millisecond
	// maxConcurrentRounds is how many horizon rounds a node coordinates at a time. One at a time would be too slow
	// with several data centres, where there are thousands of replica sets and each step needs a WAN round trip.
	maxConcurrentRounds = 4
	// stepTries is the maximum number of attempts at a step of a horizon round that makes no progress.
	stepTries = 30
	// maxNoSpaceRestarts limits how often a horizon round restarts with fewer partitions because an owner's disk is
	// full. Restarts are costly, because the other owners must repeat their work.
	maxNoSpaceRestarts = 4
	// keepAliveInterval is how often a round's coordinator contacts the waiting owners while one owner merges
	// records. It must be well below roundIdleTimeout.
	keepAliveInterval = 2 * time.Minute
	// If an owner's merge took longer than recheckAfter, the coordinator checks that all owners are still up before
	// it commits the new horizon.
	recheckAfter = 100 * time.Millisecond
	// retryPause is the delay before retrying a round's step, or a chunk of a merge or recovery.
	retryPause = time.Second
)

// roundLoop periodically advances the tombstone GC horizons. In a cluster of one node this needs no coordination.
func (r *Repair) roundLoop() {
	pause := firstRoundDelay
	nextIdleGroup := 0
	if r.store.Place().Alone() {
		pause = singleNodeInterval
	}
	pause += r.store.Self.Jitter()
	for r.life.Pause(pause) {
		pause = roundInterval
		if r.store.Place().Alone() {
			pause = singleNodeInterval
			r.store.Horizons.AdvanceOnSingleNode()
		} else if r.cluster.Ready() && defences.Rounds {
			r.awaitHintedHandoff()
			pause = r.driveRounds(&nextIdleGroup)
		}
	}
}

// driveRounds runs the horizon rounds that are due, and returns the delay before the next call. The delay is
// normally roundInterval, less the time spent if a horizon advanced. It is only retryPause if some partitions were
// postponed for lack of time.
func (r *Repair) driveRounds(nextIdleGroup *int) time.Duration {
	v := r.cluster.View()
	began := run.Now()
	var rose, leftOut atomic.Bool
	run.ForEachParallel(maxConcurrentRounds, r.groupsDueForRound(v, nextIdleGroup), func(g cluster.Group) {
		switch err := r.runRoutineRound(v, g); {
		case err != nil && !r.life.Stopped():
			r.Counts.FailedRounds.Add(1)
			r.life.Logger.Debug("kvstore: round", "partitions", g.Partitions.Len(), "err", err)
		case r.horizonIfIdle(v, g) != 0 || g.Partitions.Overlaps(v.InMove):
			// The partitions have no new writes or are being rebalanced, so there is no reason to run the next
			// round early.
		case r.roundSizes.isLimited(g):
			leftOut.Store(true)
		default:
			rose.Store(true)
		}
	})
	switch {
	case leftOut.Load():
		return retryPause
	case rose.Load():
		return max(roundInterval-run.Since(began), retryPause)
	}
	return roundInterval
}

// awaitHintedHandoff waits up to roundInterval for hinted handoff to finish, if clients are active. A horizon round
// that started now would fetch the same records as the hints deliver, at many times the cost.
func (r *Repair) awaitHintedHandoff() {
	getsHints := func(n cluster.Node) bool { return !n.Local() && n.Up() && r.hasHintsInTransit(n.UID) }
	for range roundInterval / retryPause {
		hintsBesideClients := slices.ContainsFunc(r.cluster.View().Nodes, getsHints) && r.store.Throttle.IsBusy()
		if !hintsBesideClients {
			return
		}
		if !r.life.Pause(retryPause) {
			return
		}
	}
}

// CoordinatedOwnerGroups returns the replica sets whose tombstone GC horizon this node is responsible for
// advancing. In each set, that is the task of the owner with the lowest UID.
func (r *Repair) CoordinatedOwnerGroups(v *cluster.View) []cluster.Group {
	return slices.DeleteFunc(slices.Clone(v.Groups()), func(g cluster.Group) bool { return g.Owners[0] != r.store.Self.UID })
}

// RunHorizonRound advances the tombstone GC horizon of a group of partitions at all their owners. A round has three
// steps:
//   - Every owner promises to reject writes older than the new horizon.
//   - Every owner fetches and merges the records that it lacks from the others.
//   - Every owner stores the new horizon.
//
// Partitions for which an owner has lost data or lacks disk space are left out, so that they do not block the
// others. Partitions that are being rebalanced are left out too, because records that the new owners have streamed
// must not be purged elsewhere. If the remaining partitions would take too long, some are left for later rounds.
func (r *Repair) RunHorizonRound(v *cluster.View, g cluster.Group) error { return r.runRound(v, g, 0) }

// runRound implements RunHorizonRound. If repeatHorizon is not 0, the round uses that timestamp instead of choosing
// a new horizon.
func (r *Repair) runRound(v *cluster.View, g cluster.Group, repeatHorizon uint64) error {
	if defences.MovePause {
		g.Partitions = g.Partitions.Without(v.InMove)
		if g.Partitions.Len() == 0 {
			return nil
		}
	}
	for refusals := 0; !r.life.Stopped(); {
		part := g
		part.Partitions = r.nextRoundPartitions(v, g)
		lost, err := r.tryRound(v, part, repeatHorizon)
		if errors.Is(err, errMergeTooSlow) {
			// Try again. nextRoundPartitions now returns fewer partitions.
			continue
		}
		if errors.Is(err, errs.NoSpace) {
			refusals++
		}
		if !part.Partitions.Overlaps(lost) || refusals > maxNoSpaceRestarts {
			return err
		}
		g.Partitions = g.Partitions.Without(lost)
		if g.Partitions.Len() == 0 {
			return err
		}
	}
	return errs.Closed
}

// tryRound takes all owners through each step of a horizon round. This node goes last, so that the other owners
// check the proposed timestamp against their clocks first. Any failure ends the round, but the owners' promises to
// reject older writes remain. If an owner rejects a step, the result lists the partitions that caused it.
func (r *Repair) tryRound(v *cluster.View, g cluster.Group, repeatHorizon uint64) (lost ring.Set, err error) {
	if r.cluster.IsClockWrong() {
		return nil, errs.ClockSkew
	}
	m := replica.RoundStep{Epoch: v.Number, Round: r.newRandomID(), Owners: g.Owners, Partitions: g.Partitions, Horizon: repeatHorizon}
	others := r.otherOwners(g.Owners)
	isDown := func(uid uint64) bool { return r.cluster.View().Reach(uid) == nil }
	if slices.ContainsFunc(others, isDown) && defences.AllOwners {
		return nil, errs.Down
	}
	if repeatHorizon == 0 {
		m.Horizon, err = r.chooseHorizon(v, m)
		if err != nil {
			return nil, err
		}
	}
	actors := make([]uint64, len(g.Owners))
	closedAt := run.Now()
	var slowest time.Duration // duration of the slowest merge
	for _, m.Step = range []byte{replica.RoundPromise, replica.RoundMerge, replica.RoundRecord} {
		// Check that all owners are still there. An owner that was killed after its merge would end up with a lower
		// horizon than the others.
		if m.Step == replica.RoundRecord && slowest > recheckAfter && defences.AllOwners {
			if err := r.keepRoundAlive(m, r.store.Self.UID); err != nil && !errs.Is(err, errs.Timeout, errs.Overloaded) {
				return nil, err
			}
		}
		if m.Step == replica.RoundRecord && repeatHorizon == 0 {
			// The owners store their version vector actor IDs with a new horizon. That list must not change
			// afterwards, so it is not sent when a horizon is repeated.
			m.SetActors(actors)
		}
		for _, uid := range append(others, r.store.Self.UID) {
			began := run.Now()
			reply, err := r.awaitRoundStep(uid, m, g, closedAt)
			if err != nil && defences.AllOwners {
				return reply.Lost, fmt.Errorf("step %d at %016x: %w", m.Step, uid, err)
			}
			if m.Step == replica.RoundPromise {
				actors[slices.Index(g.Owners, uid)] = reply.Dot.Actor
			} else if m.Step == replica.RoundMerge {
				slowest = max(slowest, run.Since(began))
			}
		}
	}
	r.recentHorizons.record(v, g.Partitions, m.Horizon)
	r.roundSizes.adjustToMergeTime(g, slowest, true)
	return nil, nil
}

// awaitRoundStep asks one owner to perform a step of a horizon round, and retries until the step is done. A merge
// of a single partition has no time limit as long as it makes progress. A round that has run for longMergeTime also
// retries while the owner is down, to avoid losing its work.
func (r *Repair) awaitRoundStep(uid uint64, m replica.RoundStep, g cluster.Group, closedAt time.Time) (replica.RoundReply, error) {
	began := run.Now()
	reminded := run.Now()
	var done uint64 // merge progress, from 0 to fullMergeProgress
	merging := m.Step == replica.RoundMerge
	divisible := merging && g.Partitions.Len() > 1 && defences.ShortRounds
	for tries := 1; ; tries++ {
		reply, err := r.RequestRoundStep(uid, m)
		stillWorking := errs.Is(err, errs.Timeout, errs.Overloaded)
		outlastsOutage := errors.Is(err, errs.Down) && run.Since(closedAt) >= longMergeTime
		if !stillWorking && !outlastsOutage {
			return reply, err
		}
		advanced := merging && reply.Dot.Stamp > done
		if advanced && defences.ShortRounds {
			done = reply.Dot.Stamp
			tries = 0
		}
		if merging && run.Since(reminded) > keepAliveInterval {
			if err := r.keepRoundAlive(m, uid); err != nil && !errs.Is(err, errs.Timeout, errs.Overloaded, errs.Down) {
				return reply, err
			}
			reminded = run.Now()
		}
		took := run.Since(began)
		whole := time.Duration(min(float64(took)*fullMergeProgress/float64(max(done, 1)), 1<<62))
		estimateHolds := done > 0 && took > targetMergeTime/4
		switch {
		case divisible && estimateHolds && whole-took > longMergeTime:
			r.roundSizes.adjustToMergeTime(g, whole, false)
			return reply, errMergeTooSlow
		case divisible && done == 0 && tries == stepTries:
			// Older versions do not report progress, so assume that the round is too large.
			r.roundSizes.adjustToMergeTime(g, roundSizeFactor*targetMergeTime, false)
			return reply, err
		case tries == stepTries || !r.life.Pause(retryPause):
			return reply, err
		}
	}
}

// keepRoundAlive keeps a horizon round from expiring at its owners, except skipUID, by resending the merge request.
// It returns an error unless all of them have finished merging.
func (r *Repair) keepRoundAlive(m replica.RoundStep, skipUID uint64) error {
	var unfinished error
	m.Step = replica.RoundMerge
	for _, uid := range m.Owners {
		if uid == skipUID {
			continue
		}
		if _, err := r.RequestRoundStep(uid, m); errs.Is(err, errs.Timeout, errs.Overloaded, errs.Down) {
			unfinished = err
		} else if err != nil {
			return err
		}
	}
	return unfinished
}

// chooseHorizon returns a timestamp below all writes and sloppy-quorum hints that may still be in flight.
func (r *Repair) chooseHorizon(v *cluster.View, m replica.RoundStep) (uint64, error) {
	m.Step = replica.RoundFloor
	m.Horizon = r.store.Clock.StampFromNow(-r.life.MaxClockOffset - r.life.MaxRequest)
	if len(m.Owners) == 1 {
		// No other owner checks this node's clock, so keep the horizon below all timestamps that the node may still
		// issue.
		m.Horizon = min(m.Horizon, r.store.Clock.Last())
	}
	for i := 0; i < len(v.Nodes) && v.Sloppy && defences.ClosedHints; i++ {
		if v.Standing(i).Joining {
			// A joining member accepts no sloppy-quorum hints.
			continue
		}
		reply, err := r.RequestRoundStep(v.Nodes[i].UID, m)
		if err != nil {
			return 0, fmt.Errorf("closing the hints of %s: %w", v.Nodes[i].ID, err)
		}
		m.Horizon = min(m.Horizon, reply.Dot.Stamp)
	}
	return m.Horizon, nil
}

// RequestRoundStep makes a member, which may be this node, perform one step of a horizon round. Steps may be
// repeated.
func (r *Repair) RequestRoundStep(uid uint64, m replica.RoundStep) (replica.RoundReply, error) {
	m.To = uid
	m.Stamp = r.store.Clock.Now()
	if uid == r.store.Self.UID {
		reply := r.performRoundStep(&m, r.requestDeadline())
		return reply, errs.FromStatus(reply.Status)
	}
	a := r.sendRoundStep(uid, &m)
	// Decode the reply even after an error, because a rejection may list the lost partitions.
	reply, err := replica.DecodeRoundReply(a.Body)
	return reply, cmp.Or(a.Err, err)
}

// sendRoundStep sends a step of a horizon round to another member. Most steps wait for that member's disk, so their
// timeout is adaptive. The merge step has a fixed timeout, because it runs in the background and the reply only
// reports its progress.
func (r *Repair) sendRoundStep(uid uint64, m *replica.RoundStep) cluster.Answer {
	to := r.cluster.View().Node(uid)
	if to == nil || m.Step == replica.RoundMerge {
		return r.cluster.AskWhileUp(uid, m.Epoch, replica.OpRound, m.Append(nil), r.requestDeadline())
	}
	allowance := &to.Health.Allowances.Rounds
	began := run.Now()
	step := allowance.Next()
	a := r.cluster.AskWhileUp(uid, m.Epoch, replica.OpRound, m.Append(nil), began.Add(step.Time(r.life.MaxRequest)))
	a.Took = run.Since(began)
	r.cluster.UpdateAdaptiveTimeout(allowance, step, a)
	return a
}

// Advancing a tombstone GC horizon makes every owner write to disk. To avoid that, an idle cluster's rounds repeat
// the current horizon. Such a round still compares the replicas, so its coordinator notices writes that only other
// owners accepted.
//
// After the last write, the horizon advances twice before it is repeated. A copy of a data directory made in the
// middle of the first round may lack a delete, and yet look current. The second advance makes that copy detectable
// as stale (rule: older-copy).

// recentHorizons remembers each partition's last two tombstone GC horizons, as set by this node in the current
// epoch.
type recentHorizons struct {
	sync.Mutex
	epoch          uint64
	last, previous []uint64
}

// record stores the horizon of a finished round.
func (h *recentHorizons) record(v *cluster.View, partitions ring.Set, horizon uint64) {
	h.Lock()
	defer h.Unlock()
	if h.last == nil || h.epoch != v.Number {
		h.epoch = v.Number
		h.last = make([]uint64, v.Ring.Partitions())
		h.previous = make([]uint64, v.Ring.Partitions())
	}
	for p := range partitions.All() {
		if horizon > h.last[p] {
			h.previous[p] = h.last[p]
			h.last[p] = horizon
		}
	}
}

// minHorizons returns the minimum over the partitions of their latest horizon, and of the horizon before that. A
// result is 0 if it is unknown for any partition.
func (h *recentHorizons) minHorizons(v *cluster.View, partitions ring.Set) (last, before uint64) {
	h.Lock()
	defer h.Unlock()
	if h.last == nil || h.epoch != v.Number || partitions.Len() == 0 {
		return 0, 0
	}
	last = ^uint64(0)
	before = ^uint64(0)
	for p := range partitions.All() {
		last = min(last, h.last[p])
		before = min(before, h.previous[p])
	}
	return last, before
}

const (
	// idleRoundsPerInterval is how many replica sets without new writes get a horizon round per roundInterval.
	idleRoundsPerInterval = 6
	// maxIdleIntervals is the number of intervals within which every idle replica set gets a round, so that the
	// horizon's age raises no alarm. It overrides idleRoundsPerInterval when there are hundreds of sets, as with
	// several data centres.
	maxIdleIntervals = 20
)

// groupsDueForRound returns the replica sets that get a horizon round now: all sets with new writes or expired
// data, and a few idle sets in rotation.
func (r *Repair) groupsDueForRound(v *cluster.View, nextIdleGroup *int) (due []cluster.Group) {
	groups := r.CoordinatedOwnerGroups(v)
	first := *nextIdleGroup
	idle := 0
	for i := range groups {
		at := (first + i) % len(groups)
		switch g := groups[at]; {
		case r.horizonIfIdle(v, g) == 0:
			due = append(due, g)
		case idle < max(idleRoundsPerInterval, len(groups)/maxIdleIntervals+1):
			due = append(due, g)
			idle++
			*nextIdleGroup = at + 1
		}
	}
	return due
}

// horizonIfIdle returns a group's current tombstone GC horizon if no recent writes or expired data make it worth
// advancing. Otherwise it returns 0.
func (r *Repair) horizonIfIdle(v *cluster.View, g cluster.Group) uint64 {
	last, before := r.recentHorizons.minHorizons(v, g.Partitions)
	raisedTwiceSinceLastWrite := before > r.store.Clock.UsedUntil()
	if raisedTwiceSinceLastWrite && vclock.StampTime(last).UnixMilli() > r.store.Engine().Expired() {
		return last
	}
	return 0
}

// runRoutineRound runs a group's periodic horizon round. For an idle group, the round compares the replicas but
// leaves the horizon unchanged.
func (r *Repair) runRoutineRound(v *cluster.View, g cluster.Group) error {
	if horizon := r.horizonIfIdle(v, g); horizon != 0 {
		return r.runRound(v, g, horizon)
	}
	if err := r.RunHorizonRound(v, g); err != nil {
		return err
	}
	last, before := r.recentHorizons.minHorizons(v, g.Partitions)
	used := r.store.Clock.UsedUntil()
	raisedOnceSinceLastWrite := before <= used && used < last
	if !raisedOnceSinceLastWrite {
		return nil
	}
	if !r.life.Pause(secondRoundDelay) {
		return nil
	}
	return r.RunHorizonRound(v, g)
}

// After an outage, a horizon round may have to compare all stored data, and must start over if it is interrupted.
// So each round includes only as many partitions as it can finish quickly, starting with those furthest behind
// (rule: short-rounds). Each finished round is stored on disk, so the progress survives a restart.

const (
	// targetMergeTime is how long one owner should take to fetch its missing records in a horizon round.
	targetMergeTime = 20 * time.Second
	// longMergeTime is the estimated remaining time above which a round is abandoned and restarted with fewer
	// partitions.
	longMergeTime = time.Minute
	// roundSizeFactor is the largest factor by which the number of partitions grows from one horizon round to the
	// next. The number shrinks by this factor if an owner times out without reporting progress.
	roundSizeFactor = 8
	// fullMergeProgress is the progress value of a finished merge.
	fullMergeProgress = 1 << 40
)

// errMergeTooSlow aborts a round so that it restarts with fewer partitions.
var errMergeTooSlow = errors.New("the merge takes too long")

// roundPartitionLimits holds the maximum number of partitions per round, for the owner groups that have such a limit.
type roundPartitionLimits struct {
	sync.Mutex
	byOwners map[uint64]int
}

// ownersKey returns a map key for a group of owners. UIDs are random, so their sum is a good hash.
func ownersKey(owners []uint64) (key uint64) {
	for _, uid := range owners {
		key += uid
	}
	return key
}

// nextRoundPartitions returns the partitions of g to include in its next round, preferring the lowest horizons.
func (r *Repair) nextRoundPartitions(v *cluster.View, g cluster.Group) ring.Set {
	r.roundSizes.Lock()
	size := r.roundSizes.byOwners[ownersKey(g.Owners)]
	r.roundSizes.Unlock()
	if size == 0 || size >= g.Partitions.Len() {
		return g.Partitions
	}
	list := g.Partitions.List()
	horizons := r.store.Horizons.AllHorizonsAsDots()
	slices.SortStableFunc(list, func(a, b uint32) int { return cmp.Compare(horizons[a].Stamp, horizons[b].Stamp) })
	return v.Ring.NewSet(list[:size]...)
}

// isLimited reports whether the last round of g may have left partitions out for lack of time.
func (s *roundPartitionLimits) isLimited(g cluster.Group) bool {
	s.Lock()
	defer s.Unlock()
	return s.byOwners[ownersKey(g.Owners)] != 0
}

// adjustToMergeTime sets the number of partitions in g's next round from the time that the slowest owner took, or
// was estimated to take. A finished round never reduces the number, because on a slow disk even the smallest round
// takes long.
func (s *roundPartitionLimits) adjustToMergeTime(g cluster.Group, merge time.Duration, finished bool) {
	s.Lock()
	defer s.Unlock()
	key := ownersKey(g.Owners)
	size := max(int(float64(g.Partitions.Len())*float64(targetMergeTime)/float64(max(merge, targetMergeTime/roundSizeFactor))), 1)
	switch old, limited := s.byOwners[key]; {
	case !finished:
		s.byOwners[key] = size
	case limited && old > g.Partitions.Len():
		// The limit exceeds the number of partitions, so it is no longer needed.
		delete(s.byOwners, key)
	case limited:
		s.byOwners[key] = max(old, size)
	}
}

// mergeProgress returns a merge's progress, from 0 to fullMergeProgress. The merge visits peerCount peers in order,
// and has reached lastToken at the peer with peerIndex.
func mergeProgress(v *cluster.View, partitions ring.Set, peerIndex, peerCount int, lastToken uint64) uint64 {
	var done float64
	for p := range partitions.All() {
		if lo, hi := v.Tokens(p); lastToken >= lo {
			done += float64(min(lastToken, hi)-lo) / float64(hi-lo)
		}
	}
	return uint64((float64(peerIndex) + done/float64(partitions.Len())) / float64(peerCount) * fullMergeProgress)
}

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
	// roundInterval is the time between two rounds of the same partitions, and singleNodeInterval that
	// for a node without others. firstRoundDelay avoids the instants of exchanges, one every 5
	// seconds, so that one seed gives one run.
	firstRoundDelay, roundInterval, singleNodeInterval = 17 * time.Second, 30 * time.Second, 11 * time.Second
	// secondRoundDelay is the time between the two rounds that follow the last write. Their
	// horizons must differ.
	secondRoundDelay = 3 * time.Millisecond
	// maxConcurrentRounds is how many rounds a node drives at a time. With several data centres
	// there are thousands of groups, and each step crosses between the centres.
	maxConcurrentRounds = 4
	// stepTries is how often a step is asked for that neither finishes nor advances.
	stepTries = 30
	// maxNoSpaceRestarts is how often a round begins again without what a full owner cannot store. Each try repeats the others' merges.
	maxNoSpaceRestarts = 4
	// While one owner merges, the others are asked every keepAliveInterval, well within roundIdleTimeout. They
	// are asked once more before the last step if a merge took more than recheckAfter.
	keepAliveInterval, recheckAfter = 2 * time.Minute, 100 * time.Millisecond
	// retryPause precedes another try of a step, or of a piece of a merge or a heal.
	retryPause = time.Second
)

// roundLoop raises the horizons from time to time: by rounds, or without any if this node is the only member.
func (r *Repair) roundLoop() {
	pause := firstRoundDelay
	turn := 0
	if r.store.Place().Alone() {
		pause = singleNodeInterval
	}
	for pause += r.store.Self.Jitter(); r.life.Pause(pause); {
		pause = roundInterval
		if r.store.Place().Alone() {
			pause = singleNodeInterval
			r.store.Horizons.AdvanceAlone()
		} else if r.cluster.Ready() && defences.Rounds {
			r.awaitHints()
			pause = r.driveRounds(&turn)
		}
	}
}

// driveRounds runs the rounds that are due, and gives the pause before the next ones. That is shorter by the time
// that a horizon has aged in its round, and as short as can be if partitions were left out for lack of time.
func (r *Repair) driveRounds(turn *int) time.Duration {
	v := r.cluster.View()
	began := run.Now()
	var rose, leftOut atomic.Bool
	run.Each(maxConcurrentRounds, r.dueGroups(v, turn), func(g cluster.Group) {
		switch err := r.runRoutineRound(v, g); {
		case err != nil && !r.life.Stopped():
			r.Counts.FailedRounds.Add(1)
			r.life.Logger.Debug("kvstore: round", "partitions", g.Partitions.Len(), "err", err)
		case r.idleHorizon(v, g) != 0 || g.Partitions.Overlaps(v.InMove): // More rounds would not raise this horizon.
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

// awaitHints puts rounds off, by at most roundInterval, while hints are delivered beside clients. A merge
// would fetch the same records, at many times the cost.
func (r *Repair) awaitHints() {
	getsHints := func(n cluster.Node) bool { return !n.Local() && n.Up() && r.hintsInTransit(n.UID) }
	for range roundInterval / retryPause {
		hintsBesideClients := slices.ContainsFunc(r.cluster.View().Nodes, getsHints) && r.store.Throttle.Busy()
		if !hintsBesideClients {
			return
		}
		if !r.life.Pause(retryPause) {
			return
		}
	}
}

// Driven are the groups whose rounds this node drives: those in which it has the lowest UID.
func (r *Repair) Driven(v *cluster.View) []cluster.Group {
	return slices.DeleteFunc(slices.Clone(v.Groups()), func(g cluster.Group) bool { return g.Owners[0] != r.store.Self.UID })
}

// Round raises the horizon, the GC watermark, of a group at all its owners. It has three steps: all owners close
// the partitions to older writes, each merges what the others have, and all record the horizon.
//
// Partitions of which an owner lost data, or for whose records it has no space, are left out, so that they do not
// hold up the others. So are those that move: what their new owners have pulled must not be purged elsewhere.
// If the rest would take too long, some are left for the next rounds.
func (r *Repair) Round(v *cluster.View, g cluster.Group) error { return r.runRound(v, g, 0) }

// runRound is Round. If again is not 0, it repeats that horizon instead of choosing a new one.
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
			continue // r.next now gives fewer partitions.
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

// tryRound takes all owners through each step, this node last, so that no closed timestamp rests on
// its clock alone. Any failure ends the round; closed timestamps stay. lost is what an owner gave as
// its reason to refuse a step.
func (r *Repair) tryRound(v *cluster.View, g cluster.Group, repeatHorizon uint64) (lost ring.Set, err error) {
	if r.cluster.ClockWrong() {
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
	var slowest time.Duration // of the merges
	for _, m.Step = range []byte{replica.RoundPromise, replica.RoundMerge, replica.RoundRecord} {
		// An owner that was killed since its merge would be left with a lower horizon than the others.
		if m.Step == replica.RoundRecord && slowest > recheckAfter && defences.AllOwners {
			if err := r.keepRoundAlive(m, r.store.Self.UID); err != nil && !errs.Is(err, errs.Timeout, errs.Overloaded) {
				return nil, err
			}
		}
		if m.Step == replica.RoundRecord && repeatHorizon == 0 { // A horizon has one list of actors, so a repeated one gets none.
			m.SetActors(actors)
		}
		for _, uid := range append(others, r.store.Self.UID) {
			began := run.Now()
			reply, err := r.awaitStep(uid, m, g, closedAt)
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

// awaitStep asks an owner for a step of the round of g until it is done. A merge of one partition
// may take any time while it advances. A round that has taken long also outlasts a short outage.
func (r *Repair) awaitStep(uid uint64, m replica.RoundStep, g cluster.Group, closedAt time.Time) (replica.RoundReply, error) {
	began := run.Now()
	reminded := run.Now()
	var done uint64 // the progress of a merge, of fullMergeProgress
	merging := m.Step == replica.RoundMerge
	divisible := merging && g.Partitions.Len() > 1 && defences.ShortRounds
	for tries := 1; ; tries++ {
		reply, err := r.AskStep(uid, m)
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
		case divisible && done == 0 && tries == stepTries: // Older versions tell no progress.
			r.roundSizes.adjustToMergeTime(g, roundSizeFactor*targetMergeTime, false)
			return reply, err
		case tries == stepTries || !r.life.Pause(retryPause):
			return reply, err
		}
	}
}

// keepRoundAlive asks all owners but one for their merge, which keeps the round alive there. It fails
// unless all have merged.
func (r *Repair) keepRoundAlive(m replica.RoundStep, except uint64) error {
	var unfinished error
	m.Step = replica.RoundMerge
	for _, uid := range m.Owners {
		if uid == except {
			continue
		}
		if _, err := r.AskStep(uid, m); errs.Is(err, errs.Timeout, errs.Overloaded, errs.Down) {
			unfinished = err
		} else if err != nil {
			return err
		}
	}
	return unfinished
}

// chooseHorizon gives a stamp below all writes and counted hints that may be on their way.
func (r *Repair) chooseHorizon(v *cluster.View, m replica.RoundStep) (uint64, error) {
	m.Step, m.Horizon = replica.RoundFloor, r.store.Clock.In(-r.life.MaxClockOffset-r.life.MaxRequest)
	if len(m.Owners) == 1 { // No other clock checks this one, so the horizon stays below all future stamps.
		m.Horizon = min(m.Horizon, r.store.Clock.Last())
	}
	for i := 0; i < len(v.Nodes) && v.Sloppy && defences.ClosedHints; i++ {
		if v.Standing(i).Joining {
			continue // A joining member takes no counted hints.
		}
		reply, err := r.AskStep(v.Nodes[i].UID, m)
		if err != nil {
			return 0, fmt.Errorf("the floor of %s: %w", v.Nodes[i].ID, err)
		}
		m.Horizon = min(m.Horizon, reply.Dot.Stamp)
	}
	return m.Horizon, nil
}

// AskStep has a member, which may be this node, do one step. Steps may be repeated.
func (r *Repair) AskStep(uid uint64, m replica.RoundStep) (replica.RoundReply, error) {
	m.To, m.Stamp = uid, r.store.Clock.Now()
	if uid == r.store.Self.UID {
		reply := r.doStep(&m, r.requestDeadline())
		return reply, errs.FromStatus(reply.Status)
	}
	a := r.sendStep(uid, &m)
	reply, err := replica.DecodeRoundReply(a.Body) // Even a refusal is decoded, since it may tell what is lost.
	return reply, cmp.Or(a.Err, err)
}

// sendStep asks another member for a step, which gets more time whenever a slow disk has needed that. A merge is
// answered in time whatever the disk does.
func (r *Repair) sendStep(uid uint64, m *replica.RoundStep) cluster.Answer {
	to := r.cluster.View().Node(uid)
	if to == nil || m.Step == replica.RoundMerge {
		return r.cluster.AskWhileUp(uid, m.Epoch, replica.OpRound, m.Append(nil), r.requestDeadline())
	}
	allowance, began := &to.Health.Allowances.Rounds, run.Now()
	step := allowance.Next()
	a := r.cluster.AskWhileUp(uid, m.Epoch, replica.OpRound, m.Append(nil), began.Add(step.Time(r.life.MaxRequest)))
	a.Took = run.Since(began)
	r.cluster.NoteStep(allowance, step, a)
	return a
}

// To raise a horizon every owner writes to its disk. So the rounds of an idle cluster repeat
// the horizon that they have, which writes nothing. Their merges still bring the driver what
// only other owners have taken, and then it is not idle any more.
//
// After the last write the horizon is raised twice. A copy of a directory that was made between
// the first round's closing and its merge may lack a delete, and only a horizon above that closed timestamp
// exposes it (rule: older-copy).

// recentHorizons has, by partition, the last two horizons that this node's rounds have set in an epoch.
type recentHorizons struct {
	sync.Mutex
	epoch          uint64
	last, previous []uint64
}

// record takes in a round that has ended.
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
			h.previous[p], h.last[p] = h.last[p], horizon
		}
	}
}

// lowest gives the lowest of each among some partitions; 0 where there was no such round.
func (h *recentHorizons) lowest(v *cluster.View, partitions ring.Set) (last, before uint64) {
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

// idleRoundsPerInterval is how many rounds that only repeat a horizon a node drives in roundInterval. With several
// data centres it has hundreds of groups. It then drives enough for each to come up within maxIdleIntervals, or the
// horizon's age would raise an alarm.
const idleRoundsPerInterval, maxIdleIntervals = 6, 20

// dueGroups are the groups for the next rounds: all whose horizon is to rise, and the idle ones
// whose turn it is.
func (r *Repair) dueGroups(v *cluster.View, turn *int) (due []cluster.Group) {
	groups := r.Driven(v)
	first, idle := *turn, 0
	for i := range groups {
		at := (first + i) % len(groups)
		switch g := groups[at]; {
		case r.idleHorizon(v, g) == 0:
			due = append(due, g)
		case idle < max(idleRoundsPerInterval, len(groups)/maxIdleIntervals+1):
			due = append(due, g)
			idle++
			*turn = at + 1
		}
	}
	return due
}

// idleHorizon is the horizon of a group if raising it is of no use, else 0.
func (r *Repair) idleHorizon(v *cluster.View, g cluster.Group) uint64 {
	last, before := r.recentHorizons.lowest(v, g.Partitions)
	raisedTwiceSinceLastWrite := before > r.store.Clock.UsedUntil()
	if raisedTwiceSinceLastWrite && vclock.StampTime(last).UnixMilli() > r.store.Engine().Expired() {
		return last
	}
	return 0
}

// runRoutineRound runs the round of a group that is due, and raises the horizon only if that is
// of use.
func (r *Repair) runRoutineRound(v *cluster.View, g cluster.Group) error {
	if horizon := r.idleHorizon(v, g); horizon != 0 {
		return r.runRound(v, g, horizon)
	}
	if err := r.Round(v, g); err != nil {
		return err
	}
	last, before := r.recentHorizons.lowest(v, g.Partitions)
	used := r.store.Clock.UsedUntil()
	raisedOnceSinceLastWrite := before <= used && used < last
	if !raisedOnceSinceLastWrite {
		return nil
	}
	if !r.life.Pause(secondRoundDelay) {
		return nil
	}
	return r.Round(v, g)
}

// After an outage a merge may have to read all that is stored, and whatever ends a round loses
// its work. So a round takes only as many partitions as are merged in a short time, those with the
// lowest horizons first (rule: short-rounds). Horizons are durable, so this goes on after a restart.

const (
	// targetMergeTime is how long one owner's merge should take. One of several partitions is given up
	// as soon as it is seen to need another longMergeTime.
	targetMergeTime, longMergeTime = 20 * time.Second, time.Minute
	// roundSizeFactor bounds the factor by which a round is larger than the one before. It is that much
	// smaller after a merge that did not end and told no progress.
	roundSizeFactor = 8
	// fullMergeProgress is the progress of a merge that has fetched everything.
	fullMergeProgress = 1 << 40
)

// errMergeTooSlow ends a round that is to begin again with fewer partitions.
var errMergeTooSlow = errors.New("the merge takes too long")

// roundSizes has how many partitions a round takes, for the groups in which that is not all.
type roundSizes struct {
	sync.Mutex
	byOwners map[uint64]int
}

// ownersKey names a group. UIDs are random.
func ownersKey(owners []uint64) (key uint64) {
	for _, uid := range owners {
		key += uid
	}
	return key
}

// nextRoundPartitions gives those of the partitions of g that its next round takes.
func (r *Repair) nextRoundPartitions(v *cluster.View, g cluster.Group) ring.Set {
	r.roundSizes.Lock()
	size := r.roundSizes.byOwners[ownersKey(g.Owners)]
	r.roundSizes.Unlock()
	if size == 0 || size >= g.Partitions.Len() {
		return g.Partitions
	}
	list := g.Partitions.List()
	horizons := r.store.Horizons.Dots()
	slices.SortStableFunc(list, func(a, b uint32) int { return cmp.Compare(horizons[a].Stamp, horizons[b].Stamp) })
	return v.Ring.NewSet(list[:size]...)
}

// isLimited reports whether the last round of g may have left partitions out for lack of time.
func (s *roundSizes) isLimited(g cluster.Group) bool {
	s.Lock()
	defer s.Unlock()
	return s.byOwners[ownersKey(g.Owners)] != 0
}

// adjustToMergeTime takes in that the slowest merge of a round took, or would have taken, so long. Only a round
// that was given up makes the next one smaller: on a slow disk even the smallest one takes long.
func (s *roundSizes) adjustToMergeTime(g cluster.Group, merge time.Duration, ended bool) {
	s.Lock()
	defer s.Unlock()
	key := ownersKey(g.Owners)
	size := max(int(float64(g.Partitions.Len())*float64(targetMergeTime)/float64(max(merge, targetMergeTime/roundSizeFactor))), 1)
	switch old, limited := s.byOwners[key]; {
	case !ended:
		s.byOwners[key] = size
	case limited && old > g.Partitions.Len(): // The round could have taken more partitions than there were.
		delete(s.byOwners, key)
	case limited:
		s.byOwners[key] = max(old, size)
	}
}

// mergeProgress tells how much of a merge with so many others is done, of fullMergeProgress, when the one with
// the given index is compared up to the token end.
func mergeProgress(v *cluster.View, partitions ring.Set, index, others int, end uint64) uint64 {
	var done float64
	for p := range partitions.All() {
		if lo, hi := v.Tokens(p); end >= lo {
			done += float64(min(end, hi)-lo) / float64(hi-lo)
		}
	}
	return uint64((float64(index) + done/float64(partitions.Len())) / float64(others) * fullMergeProgress)
}

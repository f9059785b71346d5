package repair

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

const (
	// roundEvery is the time between two rounds of the same partitions, and aloneEvery that
	// for a node without others. firstRound avoids the instants of exchanges, one every 5
	// seconds, so that one seed gives one run.
	firstRound, roundEvery, aloneEvery = 17 * time.Second, 30 * time.Second, 11 * time.Second
	// secondRaise is the time between the two rounds that follow the last write. Their
	// horizons must differ.
	secondRaise = 3 * time.Millisecond
	// roundsAtOnce is how many rounds a node drives at a time. With several data centres
	// there are thousands of groups, and each step crosses between the centres.
	roundsAtOnce = 4
	// stepTries is how often a step is asked for that neither finishes nor advances.
	stepTries = 30
	// While one owner merges, the others are asked every remindEvery, well within roundExpires. They
	// are asked once more before the last step if a merge took more than recheckAfter.
	remindEvery, recheckAfter = 2 * time.Minute, 100 * time.Millisecond
	// retryPause precedes another try of a step, or of a piece of a merge or a heal.
	retryPause = time.Second
)

func (r *Repair) roundLoop() {
	pause, turn := firstRound, 0
	if r.store.Place().Alone() {
		pause = aloneEvery
	}
	for pause += r.store.Self.Jitter(); r.life.Pause(pause); {
		pause = roundEvery
		if r.store.Place().Alone() {
			pause = aloneEvery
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
	v, began := r.cluster.View(), run.Now()
	var rose, leftOut atomic.Bool
	run.Each(roundsAtOnce, r.dueGroups(v, turn), func(g cluster.Group) {
		switch err := r.routineRound(v, g); {
		case err != nil && !r.life.Stopped():
			r.Counts.FailedRounds.Add(1)
			r.life.Logger.Debug("kvstore: round", "partitions", g.Partitions.Len(), "err", err)
		case r.restsAt(v, g) != 0 || g.Partitions.Overlaps(v.InMove): // more rounds would not raise it
		case r.sizes.limited(g):
			leftOut.Store(true)
		default:
			rose.Store(true)
		}
	})
	switch {
	case leftOut.Load():
		return retryPause
	case rose.Load():
		return max(roundEvery-run.Since(began), retryPause)
	}
	return roundEvery
}

// awaitHints puts rounds off, by at most roundEvery, while hints are delivered beside clients. A merge
// would fetch the same records, at many times the cost.
func (r *Repair) awaitHints() {
	getsHints := func(n cluster.Node) bool { return !n.Local() && n.Up() && r.hintsUnderWay(n.UID) }
	for range roundEvery / retryPause {
		if !slices.ContainsFunc(r.cluster.View().Nodes, getsHints) || !r.store.Throttle.Busy() || !r.life.Pause(retryPause) {
			return
		}
	}
}

// Driven are the groups whose rounds this node drives: those in which it has the lowest UID.
func (r *Repair) Driven(v *cluster.View) []cluster.Group {
	return slices.DeleteFunc(slices.Clone(v.Groups()), func(g cluster.Group) bool { return g.Owners[0] != r.store.Self.UID })
}

// Round raises the horizon of a group at all its owners. Partitions of which an owner lost
// data are left out, so that they do not hold up the others.
// So are those that move: what their new owners have pulled must not be purged elsewhere.
// If the rest would take too long, some are left for the next rounds.
func (r *Repair) Round(v *cluster.View, g cluster.Group) error { return r.round(v, g, 0) }

// round is Round. If again is not 0, it repeats that horizon instead of choosing a new one.
func (r *Repair) round(v *cluster.View, g cluster.Group, again uint64) error {
	if defences.MovePause {
		if g.Partitions = g.Partitions.Without(v.InMove); g.Partitions.Len() == 0 {
			return nil
		}
	}
	for !r.life.Stopped() {
		part := g
		part.Partitions = r.next(v, g)
		lost, err := r.tryRound(v, part, again)
		if errors.Is(err, errTooLong) {
			continue
		} else if !part.Partitions.Overlaps(lost) {
			return err
		}
		if g.Partitions = g.Partitions.Without(lost); g.Partitions.Len() == 0 {
			return err
		}
	}
	return errs.Closed
}

// tryRound takes all owners through each step, this node last, so that no promise rests on
// its clock alone. Any failure ends the round; promises stay. lost is what an owner gave as
// its reason not to promise.
func (r *Repair) tryRound(v *cluster.View, g cluster.Group, again uint64) (lost ring.Set, err error) {
	if r.cluster.ClockWrong() {
		return nil, errs.ClockSkew
	}
	m := replica.RoundStep{Epoch: v.Number, Round: r.draw(), Owners: g.Owners, Partitions: g.Partitions, Horizon: again}
	others := r.others(g.Owners)
	if slices.ContainsFunc(others, func(uid uint64) bool { return r.cluster.View().Reach(uid) == nil }) && defences.AllOwners {
		return nil, errs.Down
	}
	if again == 0 {
		if m.Horizon, err = r.chooseHorizon(v, m); err != nil {
			return nil, err
		}
	}
	actors, promised, slowest := make([]uint64, len(g.Owners)), run.Now(), time.Duration(0)
	for _, m.Step = range []byte{replica.RoundPromise, replica.RoundMerge, replica.RoundRecord} {
		// An owner that was killed since its merge would be left with a lower horizon than the others.
		if m.Step == replica.RoundRecord && slowest > recheckAfter && defences.AllOwners {
			if err := r.remind(m, r.store.Self.UID); err != nil && !errs.Is(err, errs.Timeout, errs.Overloaded) {
				return nil, err
			}
		}
		if m.Step == replica.RoundRecord && again == 0 { // one horizon has one list of actors
			m.SetActors(actors)
		}
		for _, uid := range append(others, r.store.Self.UID) {
			began := run.Now()
			reply, err := r.awaitStep(uid, m, g, promised)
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
	r.raised.note(v, g.Partitions, m.Horizon)
	r.sizes.fit(g, slowest, true)
	return nil, nil
}

// awaitStep asks an owner for a step of the round of g until it is done. A merge of one partition
// may take any time while it advances. A round that has taken long also outlasts a short outage.
func (r *Repair) awaitStep(uid uint64, m replica.RoundStep, g cluster.Group, promised time.Time) (replica.RoundReply, error) {
	began, reminded, done := run.Now(), run.Now(), uint64(0)
	divisible := m.Step == replica.RoundMerge && g.Partitions.Len() > 1 && defences.ShortRounds
	for tries := 1; ; tries++ {
		reply, err := r.AskStep(uid, m)
		if !errs.Is(err, errs.Timeout, errs.Overloaded) && (run.Since(promised) < mergeLimit || !errors.Is(err, errs.Down)) {
			return reply, err
		}
		if m.Step == replica.RoundMerge && reply.Dot.Stamp > done && defences.ShortRounds {
			done, tries = reply.Dot.Stamp, 0
		}
		if m.Step == replica.RoundMerge && run.Since(reminded) > remindEvery {
			if err := r.remind(m, uid); err != nil && !errs.Is(err, errs.Timeout, errs.Overloaded, errs.Down) {
				return reply, err
			}
			reminded = run.Now()
		}
		took := run.Since(began)
		whole := time.Duration(min(float64(took)*mergeWhole/float64(max(done, 1)), 1<<62))
		switch {
		case divisible && done > 0 && took > mergeAim/4 && whole-took > mergeLimit:
			r.sizes.fit(g, whole, false)
			return reply, errTooLong
		case divisible && done == 0 && tries == stepTries: // older versions tell no progress
			r.sizes.fit(g, sizeStep*mergeAim, false)
			return reply, err
		case tries == stepTries || !r.life.Pause(retryPause):
			return reply, err
		}
	}
}

// remind asks all owners but one for their merge, which keeps the round alive there. It fails
// unless all have merged.
func (r *Repair) remind(m replica.RoundStep, but uint64) error {
	var unfinished error
	m.Step = replica.RoundMerge
	for _, uid := range m.Owners {
		if uid == but {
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
	if len(m.Owners) == 1 { // no other clock checks this one, so stay below all future stamps
		m.Horizon = min(m.Horizon, r.store.Clock.Last())
	}
	for i := 0; i < len(v.Nodes) && v.Sloppy && defences.HintFloor; i++ {
		if v.Standing(i).Joining {
			continue // it takes no counted hints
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
		reply := r.doStep(&m, r.deadline())
		return reply, errs.FromStatus(reply.Status)
	}
	a := r.cluster.AskWhileUp(uid, m.Epoch, replica.OpRound, m.Append(nil), r.deadline())
	reply, err := replica.DecodeRoundReply(a.Body) // a refusal may tell what is lost
	return reply, cmp.Or(a.Err, err)
}

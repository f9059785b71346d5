package coord

import (
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// This file has the plain and causal writes that have met a ballot.

// restamps is how often a plain write that ballots keep superseding is stamped again. Then it takes
// a ballot itself, and so gets its turn.
const restamps = 2

// findFate goes on with a plain write that a ballot has outbid, or that a silent owner may have. It must not
// simply be stamped again: a strong write may have been built on it, and a lock's release would then
// remove the next holder too (rule: plain-once). Unless it is done, w is ready for another attempt.
func (c *Coordinator) findFate(ctx context.Context, w *Write, f *Failure, deadline time.Time) (v vclock.Version, done bool, err error) {
	w.inquires, f.Unknown = false, true
	got, err := c.Read(ctx, w.Key, Quorum)
	if err != nil {
		return v, true, f.Because(kindOf(err))
	}
	set, err := got.Set()
	if err != nil {
		return v, true, f.Because(err)
	}
	if !set.Contains(w.sent.Dot) { // only a promise stood against it, so the same write is sent again
		return v, false, nil
	}
	switch fate := (&paxos.Found{Set: set}).FateOfPlain(w.sent.Dot); {
	case fate == paxos.Applied, fate == paxos.Overwritten && w.usage.verdict == paxos.Used:
		return PlainVersion(w.sent.Dot), true, c.spread(ctx, f, set, deadline)
	case fate == paxos.Overwritten:
		// Whatever was built on the write is at a majority by now. Sent once more, it is told of that.
		w.tracing = set
		return v, false, nil
	}
	return c.makeAgain(ctx, w, set, f, deadline)
}

// afterTracing takes the answers to a write that was sent once more after a plain write had replaced it.
func (c *Coordinator) afterTracing(ctx context.Context, w *Write, out *writeResult, epoch uint64, f *Failure, deadline time.Time) (v vclock.Version, done bool, err error) {
	set := w.tracing
	w.tracing = vclock.Set{}
	switch {
	case out.usage.verdict == paxos.Used:
		return PlainVersion(w.sent.Dot), true, c.spread(ctx, f, set, deadline)
	case !w.metBallot && !out.outbid: // nothing was built on it
		c.restamp(w, out.newer, out.heard, epoch)
		return v, false, nil
	case out.usage.verdict == paxos.Untraced:
		return v, true, f.Because(errOvertaken)
	}
	return c.makeAgain(ctx, w, set, f, deadline)
}

// makeAgain repeats a plain write that held has superseded unseen.
func (c *Coordinator) makeAgain(ctx context.Context, w *Write, held vclock.Set, f *Failure, deadline time.Time) (v vclock.Version, done bool, err error) {
	w.outbids++
	if w.outbids <= restamps {
		c.restamp(w, held.Max(), nil, w.heardIn)
		return v, false, nil
	}
	value := paxos.Value{Sibling: vclock.Sibling{Tombstone: w.sent.Tombstone, Deadline: w.sent.Deadline, Value: w.sent.Value}}
	call := c.newStrongCall(ctx, w.Op, w.Key, w.Level, deadline)
	call.failure.Unknown, call.above, call.blind = f.Unknown, held.Max().Stamp, true
	call.decide = func(*paxos.Found, time.Time) (decision, error) { return decision{write: &value}, nil }
	out, err := call.run()
	if err != nil {
		return v, true, err
	}
	return paxos.VersionOf(*out.wrote), true, nil
}

// metBallot reports whether a causal write that has its votes must be settled all the same. beside is what the
// owners hold. That is so if they have a strong value which its coordinator had not, or if a write hides
// it that may be, or may have followed, a strong one which has seen it.
func (c *Coordinator) metBallot(key string, step *causalStep, beside replica.Record) bool {
	if !beside.Found() {
		return false
	}
	theirs, _ := beside.Set() // both have been decoded before
	own, _ := step.record.Set()
	if slices.ContainsFunc(theirs.Siblings, func(s vclock.Sibling) bool { return s.Dot.Strong() && !own.Contains(s.Dot) }) {
		return true
	}
	hidden := step.dot.Less(theirs.Floor)
	return hidden && (theirs.Floor.Strong() || c.store.Ballots.MayObject(ring.Token(key), step.dot, true))
}

// settleCausal goes on with a causal write that has met a ballot. A ballot of its own gets the write
// chosen, and leaves the lower ones no chance: their values would supersede it unseen, or bring back what
// it has replaced.
//
// If one of them has superseded it already, again says that it must be made anew above the result.
func (c *Coordinator) settleCausal(ctx context.Context, w *Write, step *causalStep, deadline time.Time) (made result, again bool, err error) {
	call := c.newStrongCall(ctx, w.Op, w.Key, w.Level, deadline)
	call.failure.Unknown, call.above, call.alone = true, step.dot.Stamp, true
	own, err := step.record.Set()
	if w.Mutation != nil { // the cluster has begun to take ballots just now, and the change must not count twice
		err = errOvertaken
	}
	if err != nil {
		return made, false, call.failure.Because(err)
	}
	var standing bool // the write is part of what the key holds, and was not superseded unseen
	call.decide = func(f *paxos.Found, _ time.Time) (decision, error) {
		standing = f.Floor.Less(step.dot)
		if standing && f.MayHaveReplaced(step.dot) {
			return decision{}, call.failure.Because(errOvertaken)
		}
		if standing {
			joined := f.Including(own, w.Seen)
			again = false
			return decision{replace: &joined}, nil
		}
		touched := len(paxos.WithoutSeen(f.Set, w.Seen).Siblings) < len(f.Siblings) // a Touch has kept what it replaced
		if !touched && f.MayHaveSeen(step.dot) {
			return decision{}, call.failure.Because(errOvertaken)
		}
		again = !f.BuiltOn(step.dot) || touched
		return decision{}, nil
	}
	out, err := call.run()
	made.version, made.Record = step.version, step.record
	if again || standing {
		made.Record = foundAt(out.chosen, 0).Record
	}
	return made, again, err
}

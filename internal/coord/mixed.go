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

// This file has the causal writes that have met a ballot.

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

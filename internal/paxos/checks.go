package paxos

import (
	"maps"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/vclock"
)

// These checks compare an owner's short memory with an exact one in the shadow of package invariants. They do nothing
// unless a simulation keeps that. The callers test invariants.Enabled.

// remembered is the fact that a write was noted in some traces or votes.
type remembered struct {
	in    any
	token uint64
	dot   vclock.Dot
}

func shadowWrite(in any, token uint64, d vclock.Dot) {
	if shadow := invariants.CurrentGhostState(); shadow != nil {
		shadow.Note(remembered{in, token, d})
	}
}

// checkTrace checks that traces invent no write, and forget none without saying so.
func (t *traces) checkTrace(token uint64, d vclock.Dot, told Use) {
	if shadow := invariants.CurrentGhostState(); shadow != nil && told != Untraced {
		noted := shadow.Has(remembered{t, token, d})
		invariants.Check(noted == (told == Used), "plain-once", "the traces tell the use %d of %v, but noted is %t", told, d, noted)
	}
}

// checkRemembered checks that a vote which an owner remembers was given. It may forget one.
func (v *votes) checkRemembered(token uint64, d vclock.Dot) {
	if shadow := invariants.CurrentGhostState(); shadow != nil {
		invariants.Check(shadow.Has(remembered{v, token, d}), "plain-once", "remembers a vote for %v that it has not given", d)
	}
}

// promisesOf names, in the shadow, the promises for a token that an owner has told a proposer of, and that still bind it.
type promisesOf struct {
	owner *Acceptor
	token uint64
}

// A toldPromise is one of these. The value of the map in which they are kept is the ID of the prepare.
type toldPromise struct {
	key    string
	ballot uint64
}

// toldPromises gives a copy of them, or nil without a shadow.
func (a *Acceptor) toldPromises(token uint64) map[toldPromise]uint64 {
	shadow := invariants.CurrentGhostState()
	if shadow == nil {
		return nil
	}
	told := map[toldPromise]uint64{}
	if kept, ok := shadow.Load(promisesOf{a, token}); ok {
		maps.Copy(told, kept.(map[toldPromise]uint64))
	}
	return told
}

// checkPromiseLocked checks that no other proposer has got the promise that p is about to get. The shard is locked.
func (a *Acceptor) checkPromiseLocked(p *Prepare) {
	told := a.toldPromises(p.Token)
	if told == nil {
		return
	}
	id, taken := told[toldPromise{p.Key, p.Ballot}]
	invariants.Check(!taken || id == p.ID, "prepare", "promises the ballot %d of %q to a second proposer", p.Ballot, p.Key)
	told[toldPromise{p.Key, p.Ballot}] = p.ID
	invariants.CurrentGhostState().Store(promisesOf{a, p.Token}, told)
}

// shadowEndLocked takes in that some promises for a token no longer bind the owner. The shard is locked.
func (a *Acceptor) shadowEndLocked(token uint64, ended func(p toldPromise, id uint64) bool) {
	if told := a.toldPromises(token); told != nil {
		maps.DeleteFunc(told, ended)
		invariants.CurrentGhostState().Store(promisesOf{a, token}, told)
	}
}

// checkVote checks that a first vote for the write d breaks no promise. So neither a release nor a blanket promise has
// left the owner with too low a one.
func checkVote(d vclock.Dot, told map[toldPromise]uint64) {
	for p := range told {
		invariants.Check(!d.Less(Dot(p.ballot)), "vote-when-visible", "votes for %v, but has promised %d for %q", d, p.ballot, p.key)
	}
}

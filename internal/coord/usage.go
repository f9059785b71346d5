package coord

import (
	"math/bits"
	"slices"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
)

// A usage is what the owners have told of a plain write that has met a ballot, in all attempts under
// one dot. It decides whether a write that another plain one has replaced is made again (rule: plain-once).
//
// If a majority has had the write as its newest, the one that replaced it cannot have been acknowledged
// before the call began, so the write counts as made. If a majority never has, nobody can have read it.
// One owner's word proves neither.
type usage struct {
	// used has the UIDs of the owners that have said Used once, and unused of those that have said Unused
	// or refused it each time. An owner may forget a vote, so one whose answer was missed is in neither.
	used, unused []uint64
	verdict      paxos.Use
}

// uses joins the answers so far with those of earlier attempts.
func (t *tally) uses(targets []cluster.Target) (used, unused uint64) {
	if t.earlier == nil {
		return t.used, t.unused
	}
	return t.used | among(targets, t.earlier.used), t.unused & among(targets, t.earlier.unused)
}

// use is what a majority has told of the write, or Untraced.
func (t *tally) use(targets []cluster.Target) paxos.Use {
	switch used, unused := t.uses(targets); {
	case isMajority(targets, used):
		return paxos.Used
	case isMajority(targets, unused):
		return paxos.Unused
	}
	return paxos.Untraced
}

// usage gives what the next attempt must know of this one and the earlier ones.
func (t *tally) usage(targets []cluster.Target) *usage {
	u := &usage{verdict: t.use(targets)}
	used, unused := t.uses(targets)
	for i := range targets {
		if used>>i&1 == 1 {
			u.used = append(u.used, targets[i].UID)
		}
		refused := t.answers[i].Err == errs.Stale && (t.earlier == nil || slices.Contains(t.earlier.unused, targets[i].UID))
		if unused>>i&1 == 1 || refused {
			u.unused = append(u.unused, targets[i].UID)
		}
	}
	return u
}

// mayYetTellUse reports whether a plain write has met a ballot, no majority has used it, and an owner that
// is not known to be slow has yet to answer. Without that answer the owner counts for nothing in later attempts.
func (t *tally) mayYetTellUse(targets []cluster.Target) bool {
	metBallot := t.outbid || t.earlier != nil && t.objected()
	if !metBallot || t.underBallot || t.stale || t.use(targets) == paxos.Used {
		return false
	}
	for i, a := range t.answers {
		if !a.Done && !targets[i].Slow && !targets[i].Down {
			return true
		}
	}
	return false
}

// isMajority reports whether the owners in set are a majority on both sides of a move.
func isMajority(targets []cluster.Target, set uint64) bool {
	most := func(of uint64) bool { return of == 0 || 2*bits.OnesCount64(set&of) > bits.OnesCount64(of) }
	before, after := sides(targets)
	return most(before) && most(after)
}

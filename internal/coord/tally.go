package coord

import (
	"math/bits"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// An Answer is one owner's part in a call.
type Answer struct {
	Done bool
	Err  error
	Took time.Duration
}

// ReplicaErrors tells the part of each target in a call that began at start.
func ReplicaErrors(targets []cluster.Target, answers []Answer, start time.Time) []ReplicaError {
	out := make([]ReplicaError, len(targets))
	for i, t := range targets {
		a := answers[i]
		if !a.Done {
			a = Answer{Err: errs.NoAnswer, Took: run.Now().Sub(start)}
		}
		out[i] = ReplicaError{Node: t.ID, Err: a.Err, Took: a.Took}
	}
	return out
}

// An writeReply is what one owner said to a write.
type writeReply struct {
	err          error      // nil if it has the write
	unsure       bool       // it may have the write in spite of err
	newer        vclock.Dot // what it holds, if err is Superseded
	parentStatus paxos.Use  // what it knows of the write then
	epoch        uint64     // that it knows
	contested    bool       // it has a causal write, but beside an open promise
	// overwritten says that a newer write came before a write-back, whose own call may thus make it again.
	overwritten bool
}

// newWriteReply reads an owner's reply. It is the one place that takes the paxos.Use out of an objection's stamp.
func (c *Coordinator) newWriteReply(status replica.Status, newer vclock.Dot, epoch uint64) writeReply {
	switch {
	case status == replica.OK:
		return writeReply{overwritten: !newer.IsZero()}
	case status == replica.Superseded && !defences.Restamp:
		return writeReply{}
	case status == replica.Superseded && c.store.Clock.Observe(newer.Stamp) != nil:
		return writeReply{err: errs.ClockSkew, unsure: true} // it took a stamp that others refuse
	}
	return writeReply{err: errs.FromStatus(status), unsure: status == replica.Uncertain, newer: newer, parentStatus: paxos.UseOf(newer), epoch: epoch}
}

// A tally counts the owners' answers to one write, made alone or in a batch. An owner votes for the write,
// objects to it, or fails. One that objects has stored the write too, but holds or has promised something above it.
// Sets of owners have a bit for each target.
type tally struct {
	replica.Write
	need  replica.Need
	start time.Time

	// These describe the write, and are set before the first answer.

	// respectsBallots says that the write is ordered with strong calls. It is not simply stamped above a ballot
	// that stands against it, since a strong write may have been built on it already (rule: plain-once).
	respectsBallots      bool
	underBallot          bool           // the record is a ballot's, and so is never stamped again
	isReadRepair         bool           // the record is one that a read has found
	ignoresRangePromises bool           // see Level.ignoresRangePromises
	heard                uint64         // the owners that have answered an earlier attempt: see plainWrite.heard
	earlier              *parentReports // what owners have told in earlier attempts under the same dot, or nil

	// These sum up the answers.

	answers []Answer // by target
	pending int
	stored  uint64 // the owners that have voted or objected
	// used, unused and overtaken are the owners that have told that paxos.Use. A vote counts as Used.
	used, unused, supersededUnseen uint64

	preempted     bool   // an owner has objected with a ballot, or to one
	overwritten   bool   // a newer write has reached an owner before this write-back
	belowLowWrite bool   // an owner holds a newer write that may have been acknowledged without a majority
	unsure        bool   // an owner that has not voted may have the write
	stale         bool   // an owner has refused it for its epoch
	epoch         uint64 // the newest that a refusal named
}

// respectsBallots reports whether the write f is ordered with strong calls.
func respectsBallots(f *Failure, targets []cluster.Target) bool {
	before, _ := oldAndNewOwners(targets)
	return !f.sloppy && f.Level.Majority(bits.OnesCount64(before)) && defences.PlainOnce
}

func (t *tally) reset(need replica.Need, owners int, start time.Time) {
	*t = tally{Write: replica.NewWrite(need, owners), need: need, start: start, answers: slices.Grow(t.answers[:0], owners)[:owners], pending: owners}
	clear(t.answers)
}

func (t *tally) noteAnswer(i int, a writeReply) { t.noteTimedAnswer(run.Since(t.start), i, a) }

// noteTimedAnswer counts the answer of target i, which took so long.
func (t *tally) noteTimedAnswer(took time.Duration, i int, a writeReply) {
	a = t.reinterpretReply(a)
	t.noteParentStatus(i, a)

	rejects := a.err == errs.Superseded
	byBallot := t.underBallot || (t.respectsBallots && a.newer.Strong())
	heardBefore := t.heard>>i&1 == 1
	switch {
	case a.err == nil:
		t.Ack(i)
	case rejects && byBallot:
		t.Fail(i)
		t.preempted = true
		t.unsure = true
	case rejects && heardBefore: // What supersedes the write there has come since the call began, so it is concurrent.
		a.err = nil
		t.Ack(i)
	case rejects:
		t.Superseded(i, a.newer)
		t.belowLowWrite = t.belowLowWrite || paxos.FinalityOf(a.newer) == paxos.Low
	default:
		t.Fail(i)
		t.unsure = t.unsure || a.unsure
		t.stale = t.stale || a.err == errs.Stale
		t.epoch = max(t.epoch, a.epoch)
	}
	t.answers[i] = Answer{true, a.err, took}
	t.pending--
}

// reinterpretReply decides whether an answer is an objection, where the owner cannot know what matters to the write.
func (t *tally) reinterpretReply(a writeReply) writeReply {
	rejectedByRangePromise := t.isReadRepair && a.err == errs.Superseded && !a.newer.IsZero()
	if rejectedByRangePromise && t.ignoresRangePromises {
		return writeReply{}
	}
	if a.contested && t.respectsBallots && defences.CausalVotes { // The open ballot may not have seen the causal write.
		a.err = errs.Superseded
		a.newer = paxos.Dot(0)
		a.parentStatus = paxos.Unused
	}
	if a.overwritten && t.isReadRepair {
		a.err = errs.Superseded
		t.overwritten = true
	}
	return a
}

// noteParentStatus counts the answer of target i to the question whether the write has ever been the newest at that owner. A vote
// says yes. An objection carries a paxos.Use, and with Untraced the owner counts for neither side. See usage.
func (t *tally) noteParentStatus(i int, a writeReply) {
	votes := a.err == nil
	rejects := a.err == errs.Superseded
	if votes || rejects {
		t.stored |= 1 << i
	}
	switch {
	case a.parentStatus == paxos.Overtaken:
		t.supersededUnseen |= 1 << i
	case a.parentStatus == paxos.Used, votes:
		t.used |= 1 << i
	case a.parentStatus == paxos.Unused && rejects:
		t.unused |= 1 << i
	}
}

// result sums up the answers so far.
func (t *tally) result(targets []cluster.Target) writeResult {
	out := writeResult{Verdict: t.verdict(targets), newer: t.Newer(), epoch: t.epoch}
	if out.Verdict == replica.Done {
		return out
	}
	out.heard = t.ownersThatStored(targets)
	out.parentReports = t.parentReports(targets)
	out.supersededUnseen = t.need.Met(t.supersededUnseen)
	out.preempted = t.preempted
	out.inOrder = t.isOrderedByMajority(targets)
	out.mayHaveBeenRead = out.Verdict == replica.Restamp && t.mayHaveBeenRead(targets)
	out.overwritten = t.overwritten
	return out
}

// isDecided reports whether more answers are of no use. An owner that knows a newer epoch decides
// that the write goes on in it.
func (t *tally) isDecided(targets []cluster.Target) bool {
	return t.verdict(targets) != replica.Pending || t.stale
}

// mayYetSucceed reports whether a write that an owner has objected to can still get its votes, or those of
// a majority, from owners that are not known to be slow. They are worth a short wait: the write may have
// been read at them already, and would then take effect a second time if it were made again.
func (t *tally) mayYetSucceed(targets []cluster.Target) bool {
	if t.Verdict() == replica.Done || !t.wasRejected() || t.stale {
		return false
	}
	votes := t.votes()
	hopeful := votes
	for i, a := range t.answers {
		if !a.Done && targets[i].AnswersSoon() {
			hopeful |= 1 << i
		}
	}
	mayGainMajority := !isMajority(targets, votes) && isMajority(targets, hopeful)
	return t.need.Met(hopeful) || mayGainMajority
}

// shouldAwaitMoreAnswers reports whether the answers that are missing can change what the caller of a write that has
// not succeeded is told.
func (t *tally) shouldAwaitMoreAnswers(targets []cluster.Target) bool {
	if !t.isReadRepair && t.refusedSoFar() {
		return true
	}
	if !t.respectsBallots || t.overwritten {
		return false
	}
	return t.mayYetSucceed(targets) || t.mayYetLearnParentStatus(targets)
}

// votes has a bit for each target that has acknowledged the write.
func (t *tally) votes() (set uint64) {
	for i, a := range t.answers {
		if a.Done && a.Err == nil {
			set |= 1 << i
		}
	}
	return set
}

// isOrderedByMajority reports whether a write at a level above a majority has its place in the key's order, although
// an owner holds a newer one. A majority has voted for this write, so reads may have shown it, and the newer
// one cannot have been acknowledged before it began. That would not follow if the newer one had a low level
// (rule: superseded).
func (t *tally) isOrderedByMajority(targets []cluster.Target) bool {
	return t.Verdict() == replica.Restamp && t.respectsBallots && !t.belowLowWrite && isMajority(targets, t.votes())
}

// mayHaveBeenRead reports whether a write that is to be stamped again has too few objections to be sure that no
// read has shown it (rule: plain-once).
func (t *tally) mayHaveBeenRead(targets []cluster.Target) bool {
	_, unused := t.parentStatusMasks(targets)
	return t.Verdict() == replica.Restamp && t.respectsBallots && !t.belowLowWrite && isMajority(targets, ^unused)
}

// verdict is Verdict, but for a write that may have been read and lacks answers that its level needs in any
// case. These tell whether it has taken effect, so it waits for them, or fails, and is not stamped again on a guess.
func (t *tally) verdict(targets []cluster.Target) replica.Verdict {
	wouldRestamp := t.Verdict() == replica.Restamp && !t.preempted && !t.isReadRepair
	if !wouldRestamp {
		return t.Verdict()
	}
	lacksAnswers := !t.need.Met(t.stored)
	inDoubt := !t.isOrderedByMajority(targets) && t.mayHaveBeenRead(targets)
	if !lacksAnswers || !inDoubt {
		return replica.Restamp
	}
	hopeful := t.stored
	for i, a := range t.answers {
		if !a.Done {
			hopeful |= 1 << i
		}
	}
	if t.need.Met(hopeful) {
		return replica.Pending
	}
	return replica.Impossible
}

// wasRejected reports whether an owner holds, or has promised, something above the write.
func (t *tally) wasRejected() bool { return t.preempted || t.Verdict() == replica.Restamp }

// refusedSoFar reports whether the write has failed and all that answered refused it. The rest
// is worth a short wait: if they refuse too, the caller learns that nothing was stored.
func (t *tally) refusedSoFar() bool {
	return t.Verdict() == replica.Impossible && t.Acked() == 0 && !t.unsure && t.pending > 0 && defences.Outcomes
}

// fillFailure puts into f how a write stands that has not met its level. An owner that holds a
// newer write may keep this one as well.
func (t *tally) fillFailure(f *Failure, targets []cluster.Target) {
	f.Received = t.Acked()
	f.Replicas = ReplicaErrors(targets, t.answers, t.start)
	mayBeStored := t.Acked() > 0 || t.unsure || t.pending > 0
	if t.Verdict() == replica.Restamp || (mayBeStored && defences.Outcomes) {
		f.Unknown = true
	}
}

// noteSilent counts a wait in vain for an owner's vote as a slow read. The next writes that meet an objection
// then do without that owner, long before the failure detector gives it up.
func (t *tally) noteSilent(targets []cluster.Target) {
	waited := run.Since(t.start)
	for i, a := range t.answers {
		if !a.Done && t.wasRejected() && waited >= hedgeDelay(targets[i:i+1]) {
			targets[i].NoteRead(run.Now(), waited)
		}
	}
}

// ownersThatStored are the owners that have stored the write, and told whether they hold a newer one.
func (t *tally) ownersThatStored(targets []cluster.Target) (uids []uint64) {
	for i, a := range t.answers {
		stored := a.Done && (a.Err == nil || a.Err == errs.Superseded)
		if stored && targets[i].StandIn == nil && !t.preempted {
			uids = append(uids, targets[i].UID)
		}
	}
	return uids
}

// maskOfUIDs has a bit for each of the targets that is named.
func maskOfUIDs(targets []cluster.Target, uids []uint64) (set uint64) {
	for i := 0; len(uids) > 0 && i < len(targets); i++ {
		if slices.Contains(uids, targets[i].UID) {
			set |= 1 << i
		}
	}
	return set
}

// ownersNeedingHint are the owners for which a hint of the write is of use.
func (t *tally) ownersNeedingHint(targets []cluster.Target) (uids []uint64) {
	for i, a := range t.answers {
		voted := a.Done && a.Err == nil
		hasNewer := targets[i].StandIn == nil && (a.Err == errs.Superseded || a.Err == errs.Behind)
		if !voted && !hasNewer {
			uids = append(uids, targets[i].UID)
		}
	}
	return uids
}

// A parentReports is what the owners have told of a plain write that has met a ballot, in all attempts under
// one dot. It decides whether a write that another plain one has replaced is made again (rule: plain-once).
//
// If a majority has had the write as its newest, the one that replaced it cannot have been acknowledged
// before the call began, so the write counts as made. If a majority never has, nobody can have read it.
// One owner's word proves neither.
type parentReports struct {
	// used has the UIDs of the owners that have said Used once, and unused of those that have said Unused
	// or refused it each time. An owner may forget a vote, so one whose answer was missed is in neither.
	used, unused []uint64
	verdict      paxos.Use
}

// parentStatusMasks joins the answers so far with those of earlier attempts.
func (t *tally) parentStatusMasks(targets []cluster.Target) (used, unused uint64) {
	if t.earlier == nil {
		return t.used, t.unused
	}
	return t.used | maskOfUIDs(targets, t.earlier.used), t.unused & maskOfUIDs(targets, t.earlier.unused)
}

// majorityParentStatus is what a majority has told of the write, or Untraced.
func (t *tally) majorityParentStatus(targets []cluster.Target) paxos.Use {
	switch used, unused := t.parentStatusMasks(targets); {
	case isMajority(targets, used):
		return paxos.Used
	case isMajority(targets, unused):
		return paxos.Unused
	}
	return paxos.Untraced
}

// parentReports gives what the next attempt must know of this one and the earlier ones.
func (t *tally) parentReports(targets []cluster.Target) *parentReports {
	u := &parentReports{verdict: t.majorityParentStatus(targets)}
	used, unused := t.parentStatusMasks(targets)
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

// mayYetLearnParentStatus reports whether a plain write has met a ballot, no majority has used it, and an owner that
// is not known to be slow has yet to answer. Without that answer the owner counts for nothing in later attempts.
func (t *tally) mayYetLearnParentStatus(targets []cluster.Target) bool {
	metBallot := t.preempted || (t.earlier != nil && t.wasRejected())
	if !metBallot || t.underBallot || t.stale || t.majorityParentStatus(targets) == paxos.Used {
		return false
	}
	for i, a := range t.answers {
		if !a.Done && targets[i].AnswersSoon() {
			return true
		}
	}
	return false
}

// isMajority reports whether the owners in set are a majority on both sides of a move.
func isMajority(targets []cluster.Target, set uint64) bool {
	most := func(of uint64) bool { return of == 0 || 2*bits.OnesCount64(set&of) > bits.OnesCount64(of) }
	before, after := oldAndNewOwners(targets)
	return most(before) && most(after)
}

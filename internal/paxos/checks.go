package paxos

import (
	"maps"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/vclock"
)

// This file checks the acceptor's fixed-size, lossy tables of votes and promises against an exact log that
// simulation tests keep. Call its assertions only if invariants.Enabled is set.

// A trackedWriteMapKey identifies a write that was added to one of the acceptor's lossy, fixed-size tables.
// Simulation tests keep an exact set of these keys, and check the tables' answers against it.
type trackedWriteMapKey struct {
	container any
	token     uint64
	dot       vclock.Dot
}

func recordWriteForAssertions(container any, token uint64, writeID vclock.Dot) {
	if ghost := invariants.CurrentSimulationFacts(); ghost != nil {
		ghost.RecordFact(trackedWriteMapKey{container, token, writeID})
	}
}

// assertLookupIsCorrect asserts that h, which is lossy, gave a correct status for the write d. It works only in simulation
// tests, which record every write added to h. VisibilityUnknown is always allowed.
func (h *recentWriteSet) assertLookupIsCorrect(token uint64, d vclock.Dot, status WriteVisibility) {
	if ghost := invariants.CurrentSimulationFacts(); ghost != nil && status != VisibilityUnknown {
		noted := ghost.HasFact(trackedWriteMapKey{h, token, d})
		invariants.Check(noted == (status == WasVisible), "plain-once", "the traces tell the use %d of %v, but noted is %t", status, d, noted)
	}
}

func (v *recentVotes) assertVoteWasCast(token uint64, writeID vclock.Dot) {
	if ghost := invariants.CurrentSimulationFacts(); ghost != nil {
		invariants.Check(ghost.HasFact(trackedWriteMapKey{v, token, writeID}), "plain-once", "remembers a vote for %v that it has not given", writeID)
	}
}

// A trackedPromisesMapKey is the map key under which simulation tests track one acceptor's outstanding promises for
// one token, in order to assert that none is broken.
type trackedPromisesMapKey struct {
	owner *Acceptor
	token uint64
}

// A trackedPromise identifies a promise that was sent to a proposer. Simulation tests map it to the ID of its
// prepare request, to assert that no ballot is promised twice.
type trackedPromise struct {
	key    string
	ballot uint64
}

// copyTrackedPromises returns a copy of the outstanding promises for token, which simulation tests track
// independently of the acceptor. It returns nil outside a simulation.
func (a *Acceptor) copyTrackedPromises(token uint64) map[trackedPromise]uint64 {
	ghost := invariants.CurrentSimulationFacts()
	if ghost == nil {
		return nil
	}
	promises := map[trackedPromise]uint64{}
	if kept, ok := ghost.Load(trackedPromisesMapKey{a, token}); ok {
		maps.Copy(promises, kept.(map[trackedPromise]uint64))
	}
	return promises
}

// assertBallotPromisedOnceLocked asserts that p's ballot was not already promised to another proposer. The shard must be
// locked.
func (a *Acceptor) assertBallotPromisedOnceLocked(p *Prepare) {
	promises := a.copyTrackedPromises(p.Token)
	if promises == nil {
		return
	}
	id, taken := promises[trackedPromise{p.Key, p.Ballot}]
	invariants.Check(!taken || id == p.ID, "prepare", "promises the ballot %d of %q to a second proposer", p.Ballot, p.Key)
	promises[trackedPromise{p.Key, p.Ballot}] = p.ID
	invariants.CurrentSimulationFacts().Store(trackedPromisesMapKey{a, p.Token}, promises)
}

// stopCheckingPromisesLocked makes simulation tests stop checking the promises for which shouldDrop returns true.
// The token's shard must be locked.
func (a *Acceptor) stopCheckingPromisesLocked(token uint64, shouldDrop func(p trackedPromise, id uint64) bool) {
	if promises := a.copyTrackedPromises(token); promises != nil {
		maps.DeleteFunc(promises, shouldDrop)
		invariants.CurrentSimulationFacts().Store(trackedPromisesMapKey{a, token}, promises)
	}
}

// assertVoteBreaksNoPromise asserts that the owner may vote for (acknowledge) the write d: no promised ballot may
// be higher than d's timestamp. This catches a promise that was wrongly released or forgotten. The assertion does
// not apply when the owner repeats an earlier vote.
func assertVoteBreaksNoPromise(d vclock.Dot, promises map[trackedPromise]uint64) {
	for p := range promises {
		invariants.Check(!d.Less(WriteIDForBallot(p.ballot)), "vote-when-visible",
			"votes for %v, but has promised %d for %q", d, p.ballot, p.key)
	}
}

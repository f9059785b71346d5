package coord

import (
	"slices"
	"strings"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// This file holds runtime assertions. Most of them compare what different nodes did, using the ghost state: a map
// that all nodes of a simulation test share. Callers check invariants.Enabled first.

// A clusterScopedKey is a key together with its cluster's ID. One simulation test may run two clusters with the
// same keys, by restoring a backup.
type clusterScopedKey struct {
	cluster [16]byte
	key     string
}

// These types are keys in the ghost state, a global map that simulations keep for assertions.
type (
	// A sentAcceptMapKey names the ghost state entry which records that a ballot has sent its Paxos accept request.
	sentAcceptMapKey struct {
		clusterScopedKey
		ballot uint64
	}
	// A lastChosenBallotMapKey names the ghost state entry that holds the highest Paxos ballot chosen for a key.
	lastChosenBallotMapKey clusterScopedKey
	// A parentWriteMapKey identifies a last-writer-wins write that a committed Paxos update has read. Assertions
	// use it as a map key.
	parentWriteMapKey struct {
		clusterScopedKey
		write vclock.Dot
	}
)

func (c *Coordinator) scopeKeyToCluster(key string) clusterScopedKey {
	return clusterScopedKey{c.store.Place().Cluster, strings.Clone(key)}
}

// assertOneRecordPerBallot asserts that no node has already sent a record under the Paxos ballot (invariant I6).
func (c *Coordinator) assertOneRecordPerBallot(b *ballot) {
	if ghost := invariants.CurrentSimulationFacts(); ghost != nil {
		_, again := ghost.LoadOrStore(sentAcceptMapKey{c.scopeKeyToCluster(b.Key), b.Ballot}, nil)
		invariants.Check(!again, "prepare", "a second record of %q goes out under the ballot %d", b.Key, b.Ballot)
	}
}

// trackChosenValueForAssertions notes in the simulation's global state that Paxos has chosen set under ballot b.
func (c *Coordinator) trackChosenValueForAssertions(b *ballot, set vclock.Set) {
	ghost := invariants.CurrentSimulationFacts()
	if ghost == nil {
		return
	}
	key := c.scopeKeyToCluster(b.Key)
	record := replica.FromSet(set)
	ghost.RecordFact(parentWriteMapKey{key, paxos.ParentWriteID(&record)})
	if last, ok := ghost.Load(lastChosenBallotMapKey(key)); !ok || last.(uint64) < b.Ballot {
		ghost.Store(lastChosenBallotMapKey(key), b.Ballot)
	}
}

// assertPrepareFoundChosenRecord asserts the central property of Paxos: a successful prepare finds every record
// chosen under a lower ballot, or its successor (invariant I11). It is skipped under an asynchronous sync policy,
// where a crash may lose the record.
func (c *Coordinator) assertPrepareFoundChosenRecord(key string, found *paxos.PrepareResult) {
	ghost := invariants.CurrentSimulationFacts()
	if ghost == nil || c.store.AcksWritesBeforeSync() {
		return
	}
	kept, _ := ghost.Load(lastChosenBallotMapKey(c.scopeKeyToCluster(key)))
	chosen, _ := kept.(uint64)
	if found.Horizon < chosen && chosen < found.Ballot {
		invariants.Check(found.Contains(paxos.WriteIDForBallot(chosen)), "prepare", "the ballot %d of %q finds %v, although %d was chosen",
			found.Ballot, key, found.History, chosen)
	}
}

// assertNoChosenValueDerivesFrom asserts that no value chosen by Paxos was computed from w, which is about to be
// retried with a new timestamp. Otherwise the retry would apply w twice. Only writes at consistency level Quorum
// are checked.
func (c *Coordinator) assertNoChosenValueDerivesFrom(w *Write, newer vclock.Dot) {
	ghost := invariants.CurrentSimulationFacts()
	atMajority := w.Level == Quorum && !w.newQuorumFailure().sloppy
	if ghost != nil && atMajority && newer.Strong() {
		used := ghost.HasFact(parentWriteMapKey{c.scopeKeyToCluster(w.Key), w.sent.Dot})
		invariants.Check(!used, "plain-once", "the write %v of %q is made again, although a chosen value was built on it",
			w.sent.Dot, w.Key)
	}
}

// assertEarlierAttemptsNotApplied asserts that retrying a Paxos write will not apply it twice: the record found by the prepare
// phase must contain none of the call's earlier attempts. It compares write IDs, independently of the logic that
// decided to retry.
func (c *strongCall) assertEarlierAttemptsNotApplied(found *paxos.PrepareResult) {
	isOwn := func(s vclock.Sibling) bool { return s.Dot.Strong() && c.findWriteSentUnderBallot(s.Dot.Stamp) != nil }
	if slices.ContainsFunc(found.Siblings, isOwn) {
		invariants.Check(false, "receipts", "a call decides anew on %v of %q, which has its own write", found.Max(), c.failure.Key)
	}
}

// assertNoAbandonedWritesLocked asserts that the batch contains no write whose caller was already told that it was not
// applied.
func (b *paxosBatch) assertNoAbandonedWritesLocked(q *strongCallQueue) {
	waiting := 0
	for _, call := range q.calls {
		if call.decidedIn == b && call.out.wrote != nil {
			waiting++
		}
	}
	if waiting < b.writers && !b.uncancellable {
		invariants.Check(false, "known-outcome", "%d writes of %q go out, but only %d of their calls wait", b.writers, b.Key, waiting)
	}
}

// assertWriteWasChosen asserts that the chosen record's history contains the write that the call reports as applied.
func (c *strongCall) assertWriteWasChosen(record vclock.Set) {
	if wrote := c.out.wrote; wrote != nil && !record.Contains(wrote.Max()) {
		invariants.Check(false, "receipts", "a call ends with the write %v of %q, but %v is chosen",
			wrote.Max(), c.failure.Key, record.History)
	}
}

// assertWriteIsFromLastFuncRun asserts that an Update's successful write came from the last run of its function.
func (u *strongUpdate) assertWriteIsFromLastFuncRun(wrote *vclock.Set) {
	if slices.Contains(u.earlierWrites, wrote) {
		invariants.Check(false, "last-run", "an update of %q ends with the write of an earlier run", u.failure.Key)
	}
}

// assertRecordIsNotDigest asserts that a read returns a full record rather than a digest.
func assertRecordIsNotDigest(key string, got *GetResult) {
	if got.Digest {
		invariants.Check(false, "read-repair", "a read of %q answers with a digest", key)
	}
}

package paxos

import (
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// FingerprintOfRecord returns a short identifier by which two owners can check that they hold the same record for a key.
func FingerprintOfRecord(r *replica.Record) vclock.Dot { return fingerprintOfRecord(r, 0) }

// CanPendingBallotExtendTTL reports whether an unfinished Paxos ballot could still revive the expired record r
// (rule: read-expiry). A proposer that read r before it expired may be about to extend its TTL.
//
// Before reading r, the caller must load horizon, the tombstone GC horizon, and get sweepCount from
// PromiseSweepCount. The count reveals whether any promises have been discarded since.
func (a *Acceptor) CanPendingBallotExtendTTL(sweepCount, token uint64, key []byte, r *replica.Record, horizon uint64) bool {
	first, mu := a.lockShard(token)
	e := first.findInList(string(key))
	isOpen := e != nil && !isPromiseObsolete(e.ballot, r, horizon)
	foundExpired := e.allProposersHaveSeen(r, horizon) && e.sentAsExpired
	mu.Unlock()
	if isOpen && !foundExpired {
		return true
	}
	// Load the range promise after the per-key promise. A concurrent sweep may replace a per-key promise with a
	// range promise. In the opposite order, both loads could miss the ballot.
	rangePromise := a.PromisedBallotForRange(token)
	if !HasValueProposedByPaxos(r) {
		// A range promise stands for the promises that this owner has forgotten, and for those of the partition's
		// previous owners. Paxos did not write r, so consider only the forgotten promises.
		rangePromise = min(rangePromise, a.MaxLostPromise())
	}
	return !isRangePromiseObsolete(rangePromise, r, horizon) || sweepCount != a.sweepCount.Load()
}

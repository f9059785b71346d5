package paxos

import (
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// FingerprintOfRecord returns a short identifier by which two owners can check that they hold the same record for a key.
func FingerprintOfRecord(r *replica.Record) vclock.Dot { return readResultFingerprint(r, 0) }

// MayOpenBallotExtendTTL reports whether an unfinished Paxos ballot could still extend the TTL of the expired
// record r (rule: read-expiry). That is possible if the proposer read r before the expiry. sweepCount is the result
// of PromiseSweepCount, and horizon is the tombstone GC horizon. The caller must load both before reading r.
func (a *Acceptor) MayOpenBallotExtendTTL(sweepCount, token uint64, key []byte, r *replica.Record, horizon uint64) bool {
	first, mu := a.lockShard(token)
	e := first.find(string(key))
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
		// The range promise may also stand for promises that the partition's previous owners made. If Paxos did not
		// write r, only the promises that this owner has forgotten count, so cap the ballot at their upper bound.
		rangePromise = min(rangePromise, a.MaxLostPromise())
	}
	return !isRangePromiseObsolete(rangePromise, r, horizon) || sweepCount != a.sweepCount.Load()
}

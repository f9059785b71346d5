package paxos

import (
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// FingerprintOfRecord returns a short identifier by which two owners can check that they hold the same record for a key.
func FingerprintOfRecord(r *replica.Record) vclock.Dot { return readResultFingerprint(r, 0) }

// MayOpenBallotExtendTTL reports whether a Paxos ballot in progress may have read the record r before it expired,
// and could still extend its TTL (rule: read-expiry). sweepCount is the result of PromiseSweepCount, and horizon is
// the tombstone GC horizon, both from before r was read.
func (a *Acceptor) MayOpenBallotExtendTTL(sweepCount, token uint64, key []byte, r *replica.Record, horizon uint64) bool {
	first, mu := a.lockShard(token)
	e := first.find(string(key))
	isOpen := e != nil && !isPromiseObsolete(e.ballot, r, horizon)
	foundExpired := e.allProposersHaveSeen(r, horizon) && e.sentAsExpired
	mu.Unlock()
	if isOpen && !foundExpired {
		return true
	}
	// Another goroutine may be merging the key's promise into the promise for its whole token range. Read the
	// range's promise second, because the opposite order could miss it in both places.
	rangePromise := a.PromisedBallotForRange(token)
	if !HasValueProposedByPaxos(r) {
		// For a record written outside Paxos, consider only the promises that this owner made and forgot. Leave out
		// those inherited from the partition's previous owners.
		rangePromise = min(rangePromise, a.MaxLostPromise())
	}
	return !isRangePromiseObsolete(rangePromise, r, horizon) || sweepCount != a.sweepCount.Load()
}

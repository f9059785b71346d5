package paxos

import (
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Fingerprint distinguishes a record from the other records of its key.
func Fingerprint(r *replica.Record) vclock.Dot { return answerFingerprint(r, 0) }

// BallotMayRenewExpired reports whether an unfinished ballot may have read the key before it expired, and could
// still replace the expired record r (rule: read-expiry). See DoubtsAboutRecord for the arguments.
func (a *Acceptor) BallotMayRenewExpired(sweepCount, token uint64, key []byte, r *replica.Record, horizon uint64) bool {
	first, mu := a.lockShard(token)
	e := first.find(string(key))
	isOpen := e != nil && !isPromiseObsolete(e.ballot, r, horizon)
	foundExpired := e.allProposersHaveSeen(r, horizon) && e.sentAsExpired
	mu.Unlock()
	if isOpen && !foundExpired {
		return true
	}
	// Load the promise for the whole token range last, because another goroutine may be moving a per-key promise
	// into it. If r was not written through Paxos, only this owner's own forgotten promises matter, as in
	// ForgottenBallotMayUndo.
	rangePromise := a.RangePromise(token)
	if !HasProposedValue(r) {
		rangePromise = min(rangePromise, a.OwnRangePromise())
	}
	return !isRangePromiseObsolete(rangePromise, r, horizon) || sweepCount != a.sweepCount.Load()
}

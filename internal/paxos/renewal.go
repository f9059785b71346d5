package paxos

import (
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Fingerprint distinguishes a record from the other records of its key.
func Fingerprint(r *replica.Record) vclock.Dot { return answerFingerprint(r, 0) }

// MayRenew reports whether this owner may have promised a ballot that has found a value of the key alive, and can still
// replace the expired record r (rule: read-expiry). Its arguments are like those of Doubts.
func (a *Acceptor) MayRenew(forgetCount, token uint64, key []byte, r *replica.Record, horizon uint64) bool {
	first, mu := a.lockShard(token)
	e := first.find(string(key))
	isOpen := e != nil && !isPromiseObsolete(e.ballot, r, horizon)
	foundExpired := e.allBallotsHaveSeen(r, horizon) && e.shownExpired
	mu.Unlock()
	if isOpen && !foundExpired {
		return true
	}
	// The blanket promise is read last, since an entry may turn into it. It counts as it does in MayHaveMissed.
	rangePromise := a.Blanket(token)
	if !Proposed(r) {
		rangePromise = min(rangePromise, a.OwnBlanket())
	}
	return !isRangePromiseObsolete(rangePromise, r, horizon) || forgetCount != a.forgetCount.Load()
}

package paxos

import (
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Fingerprint distinguishes a record from the other records of its key.
func Fingerprint(r *replica.Record) vclock.Dot { return asShown(r, 0) }

// MayRenew reports whether this owner may have promised a ballot that has found a value of the key alive, and can still
// replace the expired record r (rule: read-expiry). Its arguments are like those of Doubts.
func (a *Acceptor) MayRenew(drops, token uint64, key []byte, r *replica.Record, horizon uint64) bool {
	first, mu := a.lock(token)
	e := first.find(string(key))
	isOpen := e != nil && !obsolete(e.ballot, r, horizon)
	foundExpired := e.shows(r, horizon) && e.shownExpired
	mu.Unlock()
	if isOpen && !foundExpired {
		return true
	}
	// The blanket promise is read last, since an entry may turn into it. It counts as it does in MayHaveMissed.
	blanket := a.Blanket(token)
	if !Proposed(r) {
		blanket = min(blanket, a.OwnBlanket())
	}
	return !blanketObsolete(blanket, r, horizon) || drops != a.drops.Load()
}

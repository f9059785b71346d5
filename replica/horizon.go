package replica

import (
	"slices"

	"example.com/kvstore/vclock"
)

// A Horizon holds the two timestamps that control tombstone garbage collection for one partition on one owner:
//   - Promised is the closed timestamp. The owner accepts no new write at or below it.
//   - Recorded is the tombstone GC horizon. All owners hold every write at or below it, so tombstones that old may
//     be purged.
//
// Both are made durable before they take effect. They only rise, except that data loss or a new owner resets
// Recorded.
//
// Invariant: Recorded <= Promised.
type Horizon struct{ Promised, Recorded uint64 }

// Forgotten detects local values that were deleted on another owner, which has since purged the tombstones. It
// returns a record that removes those values when merged with local, or false if there are none.
//
// A value counts as deleted if it is no newer than the tombstone GC horizon and remote lacks it. The record remote
// must therefore come from an owner that has lost no data.
func Forgotten(local, remote Record, horizon vclock.Dot) (removal Record, needsRemoval bool, err error) {
	merged, err := Join(local, remote)
	if err != nil {
		return Record{}, false, err
	}
	all, err := merged.Set()
	if err != nil {
		return Record{}, false, err
	}
	theirs, err := remote.Set()
	if err != nil {
		return Record{}, false, err
	}
	lose := slices.ContainsFunc(all.Siblings, func(s vclock.Sibling) bool {
		return !horizon.Less(s.Dot) && !slices.ContainsFunc(theirs.Siblings, func(t vclock.Sibling) bool { return t.Dot == s.Dot })
	})
	if !lose {
		return Record{}, false, nil
	}
	if len(theirs.Siblings) == 0 {
		return Record{Dot: horizon, Tombstone: true}, true, nil
	}
	// A merge drops the values that the other record's history covers but that record does not hold. So extend the
	// remote history to the GC horizon, to drop the deleted values. No future write is affected, because owners
	// accept no new write that old.
	theirs.History = theirs.History.Join(vclock.History{Floor: horizon})
	return FromSet(theirs), true, nil
}

// Heals reports whether enough of a partition's owners are complete (have lost no data) to recover every write that
// a majority acknowledged. With n owners and a majority of W, that takes n-W+1 complete owners.
func Heals(owners, completeOwners int) (canRecoverAllWrites bool) {
	return completeOwners >= owners-owners/2
}

// A Source describes how a record reached an owner.
type Source uint8

const (
	// Fresh means that the record comes from the write's coordinator or from ordinary hinted handoff. For
	// sloppy-quorum hints, see Counted.
	Fresh Source = iota
	// WrittenBack means that the record comes from read repair.
	WrittenBack
	// Exchanged means that the record was fetched from another owner, as in anti-entropy, and was current there at
	// the time of the request.
	Exchanged
	// Counted means that the record is a hint that counted towards a sloppy quorum. Owners normally refuse writes
	// that arrive very late, but not these. That is safe because tombstone GC waits until such hints are delivered.
	Counted
)

// A Judgement is an owner's decision about an incoming record.
type Judgement uint8

const (
	// Take means that the owner merges the record with its own.
	Take Judgement = iota
	// Refuse means that the owner rejects the record because it arrived too late.
	Refuse
	// Reread means that storing the record could resurrect a deleted value whose tombstone has been purged. The
	// owner must instead read the key's current state from owners that have lost no data.
	Reread
	// Ignore means that the owner need not store the record: it is a tombstone or an expired value that is old
	// enough to be purged. Judge never returns Ignore if the source is Fresh.
	Ignore
)

// Judge decides whether an owner should store, reject, reread or ignore an incoming record. minDot and maxDot are
// the record's oldest and newest writes, and purgeable is the result of Record.Gone(h.Recorded).
func (h Horizon) Judge(from Source, minDot, maxDot vclock.Dot, purgeable bool) Judgement {
	switch {
	case from == Fresh && maxDot.Stamp <= h.Promised:
		// The write arrived too late to be stored. Refuse even a tombstone that is old enough to be purged, because
		// Ignore would acknowledge a delete that is stored nowhere.
		return Refuse
	case purgeable && maxDot.Stamp <= h.Recorded:
		return Ignore
	case from == Counted && minDot.Stamp > h.Recorded:
		return Take
	case from == Exchanged || minDot.Stamp > h.Promised:
		return Take
	}
	return Reread
}

// An Ended identifies the actors (writer IDs in version vectors) that will never write again.
//
// Current lists the actors that the owners were using when they agreed on Horizon as the tombstone GC horizon. Any
// other actor has ended if its last write is at or below Horizon. An owner that has recorded that horizon has all
// of the ended actors' writes.
type Ended struct {
	Horizon uint64
	Current []uint64
}

// Has reports whether an actor will never write again, given its newest write that this owner knows of.
func (e *Ended) Has(actorsLastDot vclock.Dot) (actorHasEnded bool) {
	if actorsLastDot.Strong() {
		// All Paxos writes share one actor ID, which stays in use forever.
		return false
	}
	return actorsLastDot.Stamp <= e.Horizon && !slices.Contains(e.Current, actorsLastDot.Actor)
}

// Open reports whether an owner may still use e to compact CRDT counters. Compaction adds the totals of ended actors
// to the owner's own total, and must happen only once.
//
// Open returns false as soon as the owners start to agree on the next tombstone GC horizon. They merge their data
// during that agreement, so whoever compacts afterwards sees all earlier compactions.
func (e *Ended) Open(h Horizon) (mayCompactCounters bool) {
	return h.Recorded == e.Horizon && h.Promised == e.Horizon
}

package replica

import (
	"slices"

	"example.com/kvstore/vclock"
)

// A Horizon holds the two timestamps that control tombstone garbage collection for one partition on one owner:
//   - Closed is the closed timestamp. The owner accepts no new write at or below it.
//   - Recorded is the tombstone GC horizon. All owners hold every write at or below it, so tombstones that old may
//     be purged.
//
// Both are made durable before they take effect. They only rise, except that data loss or a new owner resets
// Recorded.
//
// Invariant: Recorded <= Closed.
type Horizon struct{ Closed, Recorded uint64 }

// Forgotten detects deletes that this owner has missed and whose tombstones are already purged. It compares the
// local record of a key with remote, another owner's record. If local still has deleted values, Forgotten returns a
// record that removes them when merged with local.
//
// Every owner has received all writes up to the tombstone GC horizon. If remote lacks a value that old, the value
// was therefore deleted. This holds only if remote comes from an owner that has lost no data.
func Forgotten(local, remote Record, gcHorizon vclock.Dot) (removal Record, localMissedDelete bool, err error) {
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
		return !gcHorizon.Less(s.Dot) && !slices.ContainsFunc(theirs.Siblings, func(t vclock.Sibling) bool { return t.Dot == s.Dot })
	})
	if !lose {
		return Record{}, false, nil
	}
	if len(theirs.Siblings) == 0 {
		return Record{Dot: gcHorizon, Tombstone: true}, true, nil
	}
	// Make the remote version vector cover all writes up to the GC horizon. A merge then treats the old values that
	// remote lacks as overwritten, and drops them. This cannot hide a future write, because owners accept no new
	// write that old.
	theirs.History = theirs.History.Join(vclock.History{Floor: gcHorizon})
	return FromSet(theirs), true, nil
}

// CanRecover reports whether enough of a partition's owners are complete (have lost no data) to recover every write
// that a majority acknowledged. With n owners and a majority of W, that takes n-W+1 complete owners.
func CanRecover(owners, completeOwners int) (canRecoverAllWrites bool) {
	return completeOwners >= owners-owners/2
}

// A Source describes how a record reached an owner.
type Source uint8

const (
	// Fresh means that the record is a write on its way from its coordinator. It arrives either directly or through
	// ordinary hinted handoff. For hints that were part of a sloppy quorum, see SloppyHint.
	Fresh Source = iota
	// ReadRepair means that the record comes from a read that repairs the replica.
	ReadRepair
	// Exchanged means that the record was just copied from another owner's current data, as in anti-entropy or
	// rebalancing.
	Exchanged
	// SloppyHint means that the record is a hint that counted towards a sloppy quorum. The client's acknowledged write
	// depends on it, so it is never refused for arriving late. Tombstone GC waits for such hints.
	SloppyHint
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
	// Ignore means that the owner skips the record, because it is a tombstone or an expired value that is already
	// old enough to be purged.
	Ignore
)

// Judge decides whether an owner stores an incoming record, given how far tombstone GC has advanced. oldestWrite
// and newestWrite are the IDs of the record's oldest and newest writes. purgeable says whether GC may already
// remove the record (see [Record.Gone]).
func (h Horizon) Judge(from Source, oldestWrite, newestWrite vclock.Dot, purgeable bool) Judgement {
	switch {
	case from == Fresh && newestWrite.Stamp <= h.Closed:
		// The write arrived too late to be stored. Refuse it even if it is a tombstone that GC would purge anyway.
		// Otherwise the owner would acknowledge a delete that it never applied.
		return Refuse
	case purgeable && newestWrite.Stamp <= h.Recorded:
		return Ignore
	case from == SloppyHint && oldestWrite.Stamp > h.Recorded:
		return Take
	case from == Exchanged || oldestWrite.Stamp > h.Closed:
		return Take
	}
	return Reread
}

// An Ended identifies the actors (writer IDs in version vectors) that will never write again. It is the result of
// one round of tombstone GC.
//
// Horizon is the timestamp up to which that round gave every owner all writes. Current lists the actors that were
// then in use. An actor has ended if it is missing from Current and has written nothing after Horizon.
type Ended struct {
	Horizon uint64
	Current []uint64
}

// Has reports whether an actor will never write again, given its newest write that this owner knows of.
func (e *Ended) Has(actorsLastDot vclock.Dot) (willNeverWriteAgain bool) {
	if actorsLastDot.Strong() {
		// All Paxos writes share one actor ID, which stays in use forever.
		return false
	}
	return actorsLastDot.Stamp <= e.Horizon && !slices.Contains(e.Current, actorsLastDot.Actor)
}

// Open reports whether an owner may still use e to compact CRDT counters. To compact a counter, the owner adds the
// counts of writers that will never write again to its own count.
//
// Compacting is allowed only until the next round of tombstone GC begins, so that the round copies the result to
// all owners. Otherwise another owner could miss the result and add the same counts a second time.
func (e *Ended) Open(h Horizon) (mayCompactCounters bool) {
	return h.Recorded == e.Horizon && h.Closed == e.Horizon
}

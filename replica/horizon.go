package replica

import (
	"slices"

	"example.com/kvstore/vclock"
)

// A Horizon holds one owner's closed timestamp (Promised) and tombstone purge horizon (Recorded) for a partition.
// Each covers all dots at or below it. Both are made durable before they take effect. They only rise, except that
// data loss or a new owner resets Recorded.
//
// The owner accepts no new write at or below Promised. All owners hold every write at
// or below Recorded, so tombstones there may be purged.
//
// Invariant: Recorded <= Promised.
type Horizon struct{ Promised, Recorded uint64 }

// Forgotten returns a record that, merged with own, removes the values whose tombstones a complete owner has
// purged. The record remote comes from that owner. Values in own at or below the horizon survive only if remote
// also has them. Forgotten returns false if nothing needs removing.
func Forgotten(local, remote Record, horizon vclock.Dot) (Record, bool, error) {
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
	// No new write can appear at or below the horizon, so the history may cover that whole range.
	theirs.History = theirs.History.Join(vclock.History{Floor: horizon})
	return FromSet(theirs), true, nil
}

// Heals reports whether the given number of complete owners, out of n, together hold every write that a majority W
// acknowledged. That takes n-W+1 owners.
func Heals(owners, completeOwners int) bool { return completeOwners >= owners-owners/2 }

// A Source describes how a record reached an owner.
type Source uint8

const (
	// Fresh means that the record comes from the write's coordinator, or from a hint that did not count towards the
	// quorum.
	Fresh Source = iota
	// WrittenBack means that the record comes from read repair.
	WrittenBack
	// Exchanged means that the record comes from another owner, which held it when it was requested.
	Exchanged
	// Counted means that the record is a sloppy-quorum hint. The horizon never passes such a hint before it is
	// delivered, although the closed timestamp may.
	Counted
)

// A Judgement is an owner's decision about an incoming record.
type Judgement uint8

const (
	// Take means that the owner merges the record with its own.
	Take Judgement = iota
	// Refuse means that the owner rejects the record because it arrived too late.
	Refuse
	// Reread means that the record, or one of its siblings, may since have been deleted and purged. The owner must
	// read the key's current state from complete owners.
	Reread
	// Ignore means that the record is deleted or expired and lies behind the local horizon, so it is equivalent to
	// no record. A Fresh record is never ignored.
	Ignore
)

// Judge decides what to do with an incoming record whose dots lie between lo and hi. The argument gone is the
// result of Record.Gone(h.Recorded).
func (h Horizon) Judge(from Source, minDot, maxDot vclock.Dot, purgeable bool) Judgement {
	switch {
	case from == Fresh && maxDot.Stamp <= h.Promised:
		// Late deletes are refused too. If they were ignored, they would be acknowledged but stored nowhere.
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

// An Ended identifies the causal actors that a horizon round has proven to be retired. Each owner reports its
// current actor when it raises its closed timestamp, so any other actor with a dot at or below the horizon has
// ended. An owner that recorded the horizon has all of that actor's writes.
type Ended struct {
	Horizon uint64
	Current []uint64
}

// Has reports whether d's actor has ended. The dot must be the actor's newest dot known to this owner.
func (e *Ended) Has(actorsLastDot vclock.Dot) bool {
	if actorsLastDot.Strong() {
		// The actor that all strong writes share never ends.
		return false
	}
	return actorsLastDot.Stamp <= e.Horizon && !slices.Contains(e.Current, actorsLastDot.Actor)
}

// Open reports whether an owner may still fold the counter totals of ended actors into its own. It may until it
// next raises its closed timestamp. The next owner to fold totals will have merged this owner's changes by then.
func (e *Ended) Open(h Horizon) bool { return h.Recorded == e.Horizon && h.Promised == e.Horizon }

package replica

import (
	"slices"

	"example.com/kvstore/vclock"
)

// A Horizon is what one owner has promised and recorded of one partition. Both are
// stamps and stand for every dot of that stamp and below. They are durable before
// they are acted on, and only rise, except that lost data or a new owner resets Recorded.
//
// The owner accepts no new write at or below Promised. All owners hold every write at
// or below Recorded, so tombstones there may be purged.
//
// Invariant: Recorded <= Promised.
type Horizon struct{ Promised, Recorded uint64 }

// Forgotten returns a record that, joined with own, removes the values that a complete
// owner has purged. there is that owner's record; values of own at or below the horizon
// survive only if there has them too. It reports false if nothing needs removing.
func Forgotten(own, remote Record, horizon vclock.Dot) (Record, bool, error) {
	merged, err := Join(own, remote)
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
	// All writes behind the horizon are settled, so the history may claim them all.
	theirs.History = theirs.History.Join(vclock.History{Floor: horizon})
	return FromSet(theirs), true, nil
}

// Heals reports whether whole complete owners, out of n, together hold every write that
// a majority W acknowledged. That takes N-W+1 of them.
func Heals(n, complete int) bool { return complete >= n-n/2 }

// A Source says how a record comes to an owner.
type Source uint8

const (
	// Fresh: from the coordinator of the write, or as a hint that was not counted.
	Fresh Source = iota
	// WrittenBack: from the coordinator of a read that joined it.
	WrittenBack
	// Exchanged: from an owner that held it when it was asked.
	Exchanged
	// Counted: a hint that counted towards a sloppy write. No horizon passes such a
	// hint before it is delivered, even if a promise does.
	Counted
)

// A Judgement is what an owner does with a record.
type Judgement uint8

const (
	// Take it: join it with one's own.
	Take Judgement = iota
	// Refuse it: it came too late.
	Refuse
	// Reread: it, or a sibling in it, may have been deleted and purged meanwhile. Read
	// the key's current state from complete owners.
	Reread
	// Ignore it: it is dead and behind the local horizon, where absence means the same.
	// A Fresh record is never ignored.
	Ignore
)

// Judge decides about a record whose dots lie between lo and hi. gone says that it is
// Gone at h.Recorded.
func (h Horizon) Judge(from Source, lo, hi vclock.Dot, gone bool) Judgement {
	switch {
	case from == Fresh && hi.Stamp <= h.Promised:
		return Refuse // deletes too: ignored, they would be acknowledged and stored nowhere
	case gone && hi.Stamp <= h.Recorded:
		return Ignore
	case from == Counted && lo.Stamp > h.Recorded:
		return Take
	case from == Exchanged || lo.Stamp > h.Promised:
		return Take
	}
	return Reread
}

// An Ended identifies the causal actors that a round has proven to be retired. Each
// owner reports its current actor with its promise, so any other actor with a dot at or
// below the horizon has ended. An owner that recorded the horizon has all of that
// actor's writes.
type Ended struct {
	Horizon uint64
	Current []uint64
}

// Has reports whether the actor of a dot has ended. The dot is the last one of its actor
// that this owner knows.
func (e *Ended) Has(d vclock.Dot) bool {
	if d.Strong() { // that actor never ends
		return false
	}
	return d.Stamp <= e.Horizon && !slices.Contains(e.Current, d.Actor)
}

// Open reports whether an owner may still take over the counts of ended actors, which
// it may until its next promise. The next owner to do so will have merged this one's
// changes.
func (e *Ended) Open(h Horizon) bool { return h.Recorded == e.Horizon && h.Promised == e.Horizon }

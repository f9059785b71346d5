package kvstore

import (
	"fmt"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// An Item is what Get returns. Value is the caller's own.
type Item struct {
	Key   string
	Value []byte
	// Version is what was read: for IfUnchanged and Replaces, and as an HTTP ETag. It is no number,
	// and two that differ may stand for the same value.
	Version Version
	// Modified is when the coordinator of the write stamped it, to the
	// millisecond.
	Modified time.Time
	// Expires is when the value's TTL ends; zero is never.
	Expires time.Time

	found      bool
	conflicted bool
	siblings   []Item
}

// Found reports whether the key has a value. A Get of a deleted key gives
// ErrNotFound and an Item whose Version covers the tombstone.
func (it Item) Found() bool { return it.found }

// String tells of the item without its value.
func (it Item) String() string {
	if !it.found {
		return QuoteKey(it.Key) + ": not found"
	}
	return fmt.Sprintf("%s: %d bytes, %d siblings, modified %v", QuoteKey(it.Key), len(it.Value), len(it.siblings), it.Modified)
}

// Siblings are the values that were written concurrently and that no later write
// has superseded, newest first; nil when there is one, or none. The item's own
// Value is what Options.Conflicts makes of them, and its Version covers all of
// them: a Put with Replaces(it.Version) leaves its value alone. A sibling's
// Version covers that sibling only. The slice and its values belong to the item.
func (it Item) Siblings() []Item { return it.siblings }

// Conflicted reports whether the item has siblings that are left to the caller: under
// KeepSiblings, and unless they are counters, sets or maps.
func (it Item) Conflicted() bool { return it.conflicted }

// A Version is an opaque causal token: the writes that a value reflects, for
// Replaces. The zero Version has seen nothing.
type Version struct{ seen vclock.Version }

// Equal reports whether v and w have seen the same writes.
func (v Version) Equal(w Version) bool { return v.seen.Equal(w.seen) }

// After reports whether v has seen everything w has, and more.
func (v Version) After(w Version) bool { return v.seen.Compare(w.seen) == vclock.After }

// Concurrent reports whether each has seen a write that the other has not.
func (v Version) Concurrent(w Version) bool { return v.seen.Compare(w.seen) == vclock.Concurrent }

// MarshalText gives the version's text form, fit for an HTTP ETag.
func (v Version) MarshalText() ([]byte, error) { return v.seen.MarshalText() }

// UnmarshalText reads what MarshalText wrote. Bad text is ErrInvalid.
func (v *Version) UnmarshalText(text []byte) error {
	var seen vclock.Version
	if err := seen.UnmarshalText(text); err != nil {
		return errs.Invalidf("version: %v", err)
	}
	v.seen = seen
	return nil
}

// String is the text form.
func (v Version) String() string {
	text, _ := v.MarshalText()
	return string(text)
}

// Limits of the siblings of one key. Those that expired or were deleted do not count. A
// causal write that would go beyond them, and leaves the key with no fewer siblings than
// before, gets ErrTooManySiblings.
const (
	MaxSiblings     = siblings.MaxSiblings     // 100
	MaxSiblingBytes = siblings.MaxSiblingBytes // 1 MiB of values together; one value alone may be larger
)

// A Resolver says what becomes of values that were written concurrently:
// LastWriterWins, which is the zero Resolver, KeepSiblings, or a MergeFunc. Nodes of one
// cluster should have the same.
type Resolver struct {
	name  string
	merge func(a, b []byte) []byte
}

const mergeName = "merge function"

var (
	// LastWriterWins shows the concurrent value with the highest stamp. A Put or
	// Delete without Replaces is plain: it supersedes everything stamped before
	// it. The default.
	LastWriterWins Resolver
	// KeepSiblings makes every Put causal: without Replaces it supersedes
	// nothing, so that whatever else was written stays beside it, in
	// Item.Siblings. A Delete without Replaces reads first, at Options.Read or else
	// its own level, and deletes what it saw. Item.Value is the sibling with the highest stamp.
	KeepSiblings = Resolver{name: "keep siblings"}
)

// MergeFunc is KeepSiblings, but Item.Value is what merge makes of all siblings.
// The merged value is a view: it is stored when the caller puts it back with
// Replaces, or by Update, and by nothing else: where many callers put without reading,
// one of them has to, before the key has MaxSiblings.
//
// merge must be commutative, associative and idempotent, or callers see values
// change that nobody wrote; kvtest.CheckMerge looks for a counter-example. It
// must not modify its arguments and may return one of them. It is called from many
// goroutines.
func MergeFunc(merge func(a, b []byte) []byte) Resolver {
	return Resolver{name: mergeName, merge: merge}
}

// KeepsSiblings reports whether Options.Conflicts is KeepSiblings or a MergeFunc, so that a Put
// needs Replaces to supersede anything.
func (db *DB) KeepsSiblings() bool { return db.opts.Conflicts.keepsSiblings() }

// keepsSiblings reports whether every write is a causal one.
func (r Resolver) keepsSiblings() bool { return r.name != "" }

// isNilMergeFunc reports whether this is MergeFunc(nil).
func (r Resolver) isNilMergeFunc() bool { return r.name == mergeName && r.merge == nil }

// String names the resolver.
func (r Resolver) String() string {
	if r.name == "" {
		return "last writer wins"
	}
	return r.name
}

// itemFromRecord makes the caller's item of a record, and takes over the record's value.
func (db *DB) itemFromRecord(key string, rec replica.Record) (Item, error) {
	return db.opts.Conflicts.itemFromRecord(key, rec, db.cluster.Time)
}

func (r Resolver) itemFromRecord(key string, rec replica.Record, now func() time.Time) (Item, error) {
	if rec.Dot.Strong() {
		rec = paxos.ShownRecord(rec)
	}
	switch {
	case !rec.Found():
		return Item{Key: key}, nil
	case rec.Causal:
		set, err := rec.Set()
		return r.resolveSiblings(key, set, now(), true), err
	}
	it := Item{Key: key, Version: Version{coord.PlainVersion(rec.Dot)}, Modified: vclock.StampTime(rec.Dot.Stamp), Expires: deadlineTime(rec.Deadline)}
	if expired := rec.Deadline != 0 && rec.Expired(now().UnixMilli()) && defences.TTL; !expired && !rec.Tombstone {
		it.found = true
		it.Value = rec.Value
		if it.Value == nil {
			it.Value = []byte{}
		}
	}
	return it, nil
}

// resolveSiblings makes an item of the siblings that are alive, with a version that covers all of
// them. Counters, sets and maps merge by themselves. Values are copied, but with takeOver not that of a set's
// only sibling.
func (r Resolver) resolveSiblings(key string, set vclock.Set, now time.Time, mayAlias bool) Item {
	version := paxos.VersionOf(set)
	alive := siblings.Alive(set, now)
	switch {
	case len(set.Siblings) == 0:
		return Item{Key: key, Version: Version{version}}
	case len(alive) == 0:
		newest := paxos.Shown(set.Siblings[0])
		if newest.Dot.IsZero() { // the seal of a key that was never written
			return Item{Key: key, Version: Version{version}}
		}
		return Item{Key: key, Version: Version{version}, Modified: vclock.StampTime(newest.Dot.Stamp), Expires: deadlineTime(newest.Deadline)}
	case mayAlias && len(set.Siblings) == 1 && len(alive[0].Value) > 0:
		return siblingItemNoCopy(key, alive[0], version)
	case len(alive) == 1:
		return siblingItem(key, alive[0], version)
	}
	items := make([]Item, len(alive))
	for i, s := range alive {
		items[i] = siblingItem(key, s, vclock.Version{Own: s.Dot})
	}
	merged := alive[0]
	state, err := siblings.MergeStates(alive)
	isState := err == nil && state.Kind() != 0
	if isState {
		merged.Value, merged.Deadline = state.Append(nil), siblings.LastDeadline(alive)
	} else if merged.Value = items[0].Value; r.merge != nil {
		for _, s := range items[1:] {
			merged.Value = r.merge(merged.Value, s.Value)
		}
		merged.Deadline = siblings.LastDeadline(alive)
	}
	it := siblingItem(key, merged, version)
	it.siblings, it.conflicted = items, !isState && r.keepsSiblings() && r.merge == nil
	return it
}

// siblingItem is the item of one value, which it copies.
func siblingItem(key string, s vclock.Sibling, version vclock.Version) Item {
	s.Value = append(make([]byte, 0, len(s.Value)), s.Value...)
	return siblingItemNoCopy(key, s, version)
}

// siblingItemNoCopy is the item of one value, which it takes over.
func siblingItemNoCopy(key string, s vclock.Sibling, version vclock.Version) Item {
	return Item{Key: key, Value: s.Value, found: true,
		Version: Version{version}, Modified: vclock.StampTime(s.Dot.Stamp), Expires: deadlineTime(s.Deadline)}
}

// deadlineTime is a record's deadline as a caller sees it.
func deadlineTime(millis int64) time.Time {
	if millis == 0 {
		return time.Time{}
	}
	return time.UnixMilli(vclock.Expiry(millis))
}

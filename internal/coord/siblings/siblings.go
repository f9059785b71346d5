package siblings

import (
	"slices"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// The limits of the siblings of one key, which the root package documents.
const MaxSiblings, MaxSiblingBytes = 100, 1 << 20

// Replace adds value to a set in the place of what seen covers.
//
// It leaves out siblings that have expired even by the slowest clock. The history has seen
// them, so a join drops them at the other owners too, and what they replaced never comes back.
// Only if there would be too many does it leave out all that are not alive now.
func Replace(set vclock.Set, seen vclock.Version, value vclock.Sibling, now, slowest time.Time) (vclock.Set, vclock.Version, error) {
	set = withoutExpired(set, slowest)
	next, version := paxos.Replace(set, seen, value)
	if checkSiblingLimits(next) == nil || !defences.SiblingLimit {
		return next, version, nil
	}
	set = withoutExpired(set, now)
	set.Siblings = slices.DeleteFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Tombstone })
	next, version = paxos.Replace(set, seen, value)
	if len(next.Siblings) < len(set.Siblings) {
		return next, version, nil
	}
	return next, version, checkSiblingLimits(next)
}

// withoutExpired gives a copy of a set without the siblings that have expired. The value of a ballot stays while siblings
// that it has taken in stand beside it. Without it they would count again, and they must not go before it is chosen.
func withoutExpired(set vclock.Set, now time.Time) vclock.Set {
	merged := mergedStateOf(set)
	hidesSome := slices.ContainsFunc(set.Siblings, func(s vclock.Sibling) bool { return merged.includes(s) && !Expired(s, now) })
	set.Siblings = slices.DeleteFunc(slices.Clone(set.Siblings), func(s vclock.Sibling) bool {
		stays := (hidesSome && s.Dot == merged.dot) || IsEmptied(s)
		return Expired(s, now) && !stays
	})
	return set
}

// checkSiblingLimits fails if a set is beyond the limits. A single value never is.
func checkSiblingLimits(set vclock.Set) error {
	n := len(set.Siblings)
	size := 0
	for i := range set.Siblings {
		size += len(set.Siblings[i].Value)
	}
	withinLimits := n <= MaxSiblings && size <= MaxSiblingBytes
	if n < 2 || withinLimits {
		return nil
	}
	return wording.Errorf("%w: %d with %d bytes; at most %d with %d bytes may stand beside each other: read the key, merge them, and put the result with {Replaces|--replaces}",
		errs.TooManySiblings, n, size, MaxSiblings, MaxSiblingBytes)
}

// Alive gives the siblings that are neither deleted nor expired, as callers see them.
func Alive(set vclock.Set, now time.Time) (alive []vclock.Sibling) {
	set = paxos.WithoutLate(set)
	merged := mergedStateOf(set)
	for _, s := range set.Siblings {
		if !s.Tombstone && !Expired(s, now) && !merged.includes(s) {
			alive = append(alive, paxos.Shown(s))
		}
	}
	if len(alive) > 0 && len(alive) < len(set.Siblings) {
		alive = appendEmptiedStates(alive, set, merged)
	}
	if len(alive) < 2 {
		return alive
	}
	// A seal makes no value newer. It has the value beside it until it is chosen, and counts in its place.
	slices.SortStableFunc(alive, func(a, b vclock.Sibling) int { return b.Dot.Compare(a.Dot) })
	return slices.CompactFunc(alive, func(a, b vclock.Sibling) bool { return a.Dot == b.Dot })
}

// HidesSome reports whether the value of a ballot has siblings beside it that it has taken in.
func HidesSome(set vclock.Set) bool {
	set = paxos.WithoutLate(set)
	return slices.ContainsFunc(set.Siblings, mergedStateOf(set).includes)
}

// A mergedState is the counter, set or map of a ballot. The siblings that it has taken in stand beside it until it is
// chosen, and must not lend it their expiry meanwhile (rule: replace-when-chosen). The zero merger has taken in nothing.
type mergedState struct {
	dot     vclock.Dot
	context vclock.History
	// isNoOp says that the ballot has only sealed another write, whose context contains that write itself.
	isNoOp bool
}

func mergedStateOf(set vclock.Set) mergedState {
	if len(set.Siblings) < 2 {
		return mergedState{}
	}
	// The value that a ballot has written need not come first, since a seal gives newer causal writes strong dots too.
	strong := slices.IndexFunc(set.Siblings, func(s vclock.Sibling) bool { return paxos.Shown(s).Dot.Strong() })
	if strong < 0 {
		strong = slices.IndexFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Dot.Strong() })
	}
	if strong < 0 {
		return mergedState{}
	}
	shown := paxos.Shown(set.Siblings[strong])
	state, _ := crdt.Decode(shown.Value) // any other value has merged nothing
	return mergedState{dot: set.Siblings[strong].Dot, context: state.Context(), isNoOp: !shown.Dot.Strong()}
}

// includes reports whether a sibling is part of the merger. A seal may have given it the dot of a ballot since.
func (m mergedState) includes(s vclock.Sibling) bool {
	if !s.Dot.Strong() {
		return m.context.Contains(s.Dot)
	}
	shown := paxos.Shown(s)
	reproposedChanges := m.isNoOp && crdt.Encoded(shown.Value) // These merge, and none stands for the others.
	return !shown.Dot.Strong() && m.context.Contains(shown.Dot) && !reproposedChanges
}

// Expired reports whether the deadline of a value has passed.
func Expired(s vclock.Sibling, now time.Time) bool {
	return s.Deadline != 0 && s.Deadline <= now.UnixMilli()
}

// ThinsOut reports whether a key has several values at one time, and has lost some to expiry at a later one.
func ThinsOut(set vclock.Set, from, to time.Time) bool {
	expiresMeanwhile := func(s vclock.Sibling) bool { return !Expired(s, from) && Expired(s, to) }
	if len(set.Siblings) < 2 || !slices.ContainsFunc(set.Siblings, expiresMeanwhile) {
		return false
	}
	before := len(Alive(set, from))
	return before > 1 && len(Alive(set, to)) < before
}

// LastDeadline is that of the sibling that stays longest, and so of their merged value; 0 is never.
func LastDeadline(values []vclock.Sibling) (last int64) {
	for _, s := range values {
		if s.Deadline == 0 {
			return 0
		}
		last = max(last, s.Deadline)
	}
	return last
}

// FinalDeadline returns the deadline from which a record has no value. It returns 0 if a value never expires, or if
// the record has only deletes.
func FinalDeadline(r *replica.Record) int64 {
	if !r.Causal {
		return max(paxos.ShownRecord(*r).Deadline, 0)
	}
	set, _ := r.Set() // A damaged record has no values.
	if len(set.Siblings) == 1 {
		return paxos.Shown(set.Siblings[0]).Deadline
	}
	return LastDeadline(Alive(set, time.UnixMilli(1)))
}

// MergeStates merges values that are counters, sets or maps. An empty value counts as none: an
// Update leaves one when it writes back what it found of an absent key.
func MergeStates(values []vclock.Sibling) (all crdt.State, err error) {
	for i := range values {
		if len(values[i].Value) == 0 {
			continue
		}
		s, err := crdt.Decode(values[i].Value)
		if err == nil {
			s, err = all.MergeSibling(s)
		}
		if err != nil {
			return crdt.State{}, err
		}
		all = s
	}
	return all, nil
}

// AllExpired reports whether a key has no value because its last one has expired.
func AllExpired(set vclock.Set, now time.Time) (expired bool) {
	set = paxos.WithoutLate(set)
	merged := mergedStateOf(set)
	for _, s := range set.Siblings {
		if merged.includes(s) {
			continue
		}
		s = paxos.Shown(s)
		if !s.Tombstone && !Expired(s, now) {
			return false
		}
		expired = expired || !s.Tombstone
	}
	return expired && defences.SealExpiry
}

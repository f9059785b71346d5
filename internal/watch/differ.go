package watch

import (
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wire"
	"example.com/kvstore/ring"
)

// A KeyState is the contents of a watched key. It is immutable.
type KeyState[T any] struct {
	Key string
	// Hash is computed from the key and from the write IDs (dots) and expiry times of its live values. It is the
	// same on every node, and is 0 only if the key has no live value.
	Hash uint64
	// Deadline is the key's expiry time, in Unix milliseconds. If the key has several live values, it is the latest
	// of their expiry times. An expired key keeps its deadline. It is 0 for a key that never expires or was
	// deleted.
	Deadline int64
	Value    T
}

// An Update contains everything that has happened to the watched keys since a consumer's last poll.
type Update[T any] struct {
	// States yields the states of the keys that may have changed.
	States iter.Seq[*KeyState[T]]
	// Whole is true if States is a full snapshot, which means that no other key has a value.
	Whole bool
	// CaughtUp is true if this update brings the consumer up to date with all writes that were acknowledged before
	// AsOf.
	CaughtUp bool
	AsOf     time.Time
	// Stale is the reason why the watch may be out of date, or nil. It is set if the watch was last known to be up
	// to date more than StaleAfter ago.
	Stale error
}

// An EventKind is the type of an Event. Its numeric values equal those of kvstore.EventKind.
type EventKind uint8

// The kinds of events.
const (
	Stored EventKind = iota + 1
	Deleted
	Expired
	CaughtUp
	Stale
	Reset
)

// An Event is the internal form of a kvstore.Event, with a KeyState in place of the item.
type Event[T any] struct {
	Kind EventKind
	// State is the key's new state, or nil if the event is not about a key. Its Value is zero if the key was simply
	// missing from a snapshot.
	State  *KeyState[T]
	AsOf   time.Time
	Cause  error
	Cursor string
}

// A StateDiffer turns states into events by comparing them with what one consumer has already received. It is therefore
// safe to pass it a state twice, or to pass a full snapshot when the changed keys are unknown.
type StateDiffer[T any] struct {
	// inOrder and others together hold the keys that the consumer has received. A key is appended to inOrder if
	// that keeps the list sorted by token, which is true of most keys in a large snapshot.
	inOrder tokenOrderedList[deliveredKeyState]
	// others holds the consumer's keys that could not be appended to the sorted list inOrder.
	others map[string]*deliveredKeyState
	// deadKeys counts the keys in inOrder that no longer have a value.
	deadKeys int
	// snapshots counts the full snapshots that were compared with the delivered keys.
	snapshots uint32
	// sum is a checksum of the watch's filter and of the last state that the consumer received for each key. It
	// serves as the watch's cursor: a resumed watch compares checksums to tell whether the consumer is still up to
	// date.
	sum uint64
	// emptySum is the initial value of sum, before any key is added. It is a hash of the watch's filter.
	emptySum uint64
	// resumeCursor is the cursor that the consumer started from. The first full snapshot clears it.
	resumeCursor string
}

// A deliveredKeyState records the state of a key that the consumer last received.
type deliveredKeyState struct {
	key      string
	hash     uint64
	deadline int64
	// snapshot is used to detect keys that have disappeared. It is set to the counter StateDiffer.snapshots
	// whenever the key is seen, so it falls behind if a full snapshot lacks the key.
	snapshot uint32
}

func (k deliveredKeyState) itemKey() string { return k.key }

// NewStateDiffer creates the StateDiffer for a watch. If cursor is not empty, the watch resumes from it.
func NewStateDiffer[T any](filter wire.KeyFilter, cursor string) (*StateDiffer[T], error) {
	if _, err := strconv.ParseUint(cursor, 16, 64); cursor != "" && err != nil {
		return nil, errs.Invalidf("%.40q is not the cursor of a watch; pass the cursor of an event, or none", cursor)
	}
	empty := run.MixBits(ring.Token(filter.Key))
	return &StateDiffer[T]{others: map[string]*deliveredKeyState{}, sum: empty, emptySum: empty, resumeCursor: cursor}, nil
}

// CanAcceptSnapshotInParts reports whether a snapshot may be passed to the StateDiffer in pieces. That is safe only
// if the consumer knows of no existing keys and is not resuming from a cursor. Otherwise, known keys that are
// missing from one piece would be reported as deleted.
func (t *StateDiffer[T]) CanAcceptSnapshotInParts() bool {
	return t.resumeCursor == "" && len(t.inOrder.items) == t.deadKeys && len(t.others) == 0
}

func (t *StateDiffer[T]) cursor() string {
	if t.resumeCursor != "" {
		return t.resumeCursor
	}
	return strconv.FormatUint(t.sum, 16)
}

// EmitEvents calls yield for each event that results from n. It stops and returns false if yield returns false.
func (t *StateDiffer[T]) EmitEvents(n Update[T], yield func(Event[T]) bool) (emittedAll bool) {
	emit := func(e Event[T]) bool {
		e.Cursor = t.cursor()
		return yield(e)
	}
	if n.Whole && t.resumeCursor != "" {
		resumed := t.tryResumeFromCursor(n.States)
		if !resumed && !emit(Event[T]{Kind: Reset}) {
			return false
		}
	}
	mayLack := n.Whole && !t.CanAcceptSnapshotInParts()
	if mayLack {
		t.snapshots++
	}
	for s := range n.States {
		if kind := t.applyState(s); kind != 0 && !emit(Event[T]{Kind: kind, State: s}) {
			return false
		}
	}
	var missing []deliveredKeyState
	if mayLack {
		missing = t.keysMissingFromSnapshot()
	}
	for _, k := range missing {
		s := &KeyState[T]{Key: k.key}
		kind := Deleted
		if k.deadline != 0 && k.deadline <= time.Now().UnixMilli() {
			kind = Expired
		}
		t.applyState(s)
		if !emit(Event[T]{Kind: kind, State: s}) {
			return false
		}
	}
	if n.CaughtUp && !emit(Event[T]{Kind: CaughtUp, AsOf: n.AsOf}) {
		return false
	}
	return n.Stale == nil || emit(Event[T]{Kind: Stale, AsOf: n.AsOf, Cause: n.Stale})
}

// tryResumeFromCursor reports whether the consumer already has exactly the given snapshot. It compares the
// snapshot's checksum with the one in the consumer's cursor. If they match, it marks the whole snapshot as
// delivered.
func (t *StateDiffer[T]) tryResumeFromCursor(states iter.Seq[*KeyState[T]]) (same bool) {
	for s := range states {
		t.applyState(s)
	}
	cursor := t.resumeCursor
	t.resumeCursor = ""
	if t.cursor() == cursor {
		return true
	}
	t.inOrder = tokenOrderedList[deliveredKeyState]{}
	t.others = map[string]*deliveredKeyState{}
	t.deadKeys = 0
	t.sum = t.emptySum
	return false
}

// applyState marks s as delivered. It returns the kind of event to emit, or 0 if the consumer already has this
// state.
func (t *StateDiffer[T]) applyState(s *KeyState[T]) (eventToEmit EventKind) {
	k := t.inOrder.find(s.Key)
	inOrder := k != nil
	if !inOrder {
		k = t.others[s.Key]
	}
	switch {
	case k == nil && s.Hash == 0:
		return 0
	case k == nil:
		t.addDeliveredKey(deliveredKeyState{s.Key, s.Hash, s.Deadline, t.snapshots})
		return Stored
	}
	before := k.hash
	t.sum += s.Hash - before
	k.hash = s.Hash
	k.deadline = s.Deadline
	k.snapshot = t.snapshots
	switch {
	case s.Hash == before:
		return 0
	case s.Hash != 0:
		if before == 0 {
			t.deadKeys--
		}
		return Stored
	case inOrder:
		t.countDeletedOrExpiredKey()
	default:
		delete(t.others, s.Key)
	}
	if s.Deadline != 0 {
		return Expired
	}
	return Deleted
}

func (t *StateDiffer[T]) addDeliveredKey(k deliveredKeyState) {
	t.sum += k.hash
	appended := t.inOrder.tryAppendInOrder(k)
	if !appended {
		t.others[k.key] = new(k)
	}
}

// countDeletedOrExpiredKey counts a key in t.inOrder that was deleted or has expired. It compacts the list once more
// than half of its keys are dead.
func (t *StateDiffer[T]) countDeletedOrExpiredKey() {
	t.deadKeys++
	if t.deadKeys > len(t.inOrder.items)/2 {
		t.inOrder.deleteFunc(func(k deliveredKeyState) bool { return k.hash == 0 })
		t.deadKeys = 0
	}
}

// keysMissingFromSnapshot returns the delivered live keys that the last full snapshot did not contain, sorted by
// key.
func (t *StateDiffer[T]) keysMissingFromSnapshot() (keys []deliveredKeyState) {
	for _, k := range t.inOrder.items {
		if k.hash != 0 && k.snapshot != t.snapshots {
			keys = append(keys, k)
		}
	}
	for _, k := range t.others {
		if k.snapshot != t.snapshots {
			keys = append(keys, *k)
		}
	}
	slices.SortFunc(keys, func(a, b deliveredKeyState) int { return strings.Compare(a.key, b.key) })
	return keys
}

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

// A State is what a key holds. It is immutable.
type State[T any] struct {
	Key string
	// Hash is of the key, and the dots and deadlines of its live values. It is the same at every
	// node, and 0 only if there are none.
	Hash uint64
	// Deadline is when the last of those values ends, in Unix milliseconds; 0 is never. Without any
	// it is when the key's value has expired, or 0 if that was deleted.
	Deadline int64
	Value    T
}

// News are what a consumer has to know since it last asked.
type News[T any] struct {
	// States are those of keys that may have changed. If they are Whole, no other key has a value.
	States iter.Seq[*State[T]]
	Whole  bool
	// CaughtUp says that the states reflect all writes that were acknowledged before AsOf.
	CaughtUp bool
	AsOf     time.Time
	// Stale, if not nil, says why there has been no such proof for StaleAfter.
	Stale error
}

// A Kind is a kvstore.EventKind: the numbers are the same.
type Kind uint8

// The kinds of events.
const (
	Stored Kind = iota + 1
	Deleted
	Expired
	CaughtUp
	Stale
	Reset
)

// An Event is a kvstore.Event, whose item has yet to be made.
type Event[T any] struct {
	Kind Kind
	// State is that of a key, or nil. Its Value is zero if the key has left no trace.
	State  *State[T]
	AsOf   time.Time
	Cause  error
	Cursor string
}

// A Teller remembers what one consumer has been told, and tells it the differences. So states may
// be given to it again, and all of them when it is not known which have changed.
type Teller[T any] struct {
	// The keys that were told are in order or among the others. Of those in order, dead have lost their value.
	inOrder   tokenOrderedList[deliveredKey]
	others    map[string]*deliveredKey
	dead      int
	snapshots uint32 // counts the whole states
	// sum is that of all told hashes and of empty, which stands for the filter.
	sum, empty uint64
	// resumeCursor is the cursor that the consumer came with, until the first whole state.
	resumeCursor string
}

type deliveredKey struct {
	key      string
	hash     uint64
	deadline int64
	snapshot uint32 // Teller.wholes when the key's state was last given
}

func (k deliveredKey) itemKey() string { return k.key }

// NewTeller makes the teller of a watch that goes on from a cursor, unless that is "".
func NewTeller[T any](filter wire.Filter, cursor string) (*Teller[T], error) {
	if _, err := strconv.ParseUint(cursor, 16, 64); cursor != "" && err != nil {
		return nil, errs.Invalidf("%.40q is not the cursor of a watch; give that of an event, or none", cursor)
	}
	empty := run.Mix(ring.Token(filter.Key))
	return &Teller[T]{others: map[string]*deliveredKey{}, sum: empty, empty: empty, resumeCursor: cursor}, nil
}

// Blank reports whether the consumer knows of no key, also by its cursor. A whole state then only adds keys, so
// it may be given in parts, as changes are.
func (t *Teller[T]) Blank() bool {
	return t.resumeCursor == "" && len(t.inOrder.items) == t.dead && len(t.others) == 0
}

func (t *Teller[T]) cursor() string {
	if t.resumeCursor != "" {
		return t.resumeCursor
	}
	return strconv.FormatUint(t.sum, 16)
}

// Tell yields the events that follow from news, and reports false if yield did.
func (t *Teller[T]) Tell(n News[T], yield func(Event[T]) bool) bool {
	emit := func(e Event[T]) bool {
		e.Cursor = t.cursor()
		return yield(e)
	}
	if n.Whole && t.resumeCursor != "" && !t.resumeFromCursor(n.States) && !emit(Event[T]{Kind: Reset}) {
		return false
	}
	mayLack := n.Whole && !t.Blank()
	if mayLack {
		t.snapshots++
	}
	for s := range n.States {
		if kind := t.applyState(s); kind != 0 && !emit(Event[T]{Kind: kind, State: s}) {
			return false
		}
	}
	var missing []deliveredKey
	if mayLack {
		missing = t.keysMissingFromSnapshot()
	}
	for _, k := range missing {
		s := &State[T]{Key: k.key}
		kind := Deleted
		if k.deadline != 0 && k.deadline <= run.Now().UnixMilli() {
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

// resumeFromCursor takes all states for told, if they are those of the consumer's cursor.
func (t *Teller[T]) resumeFromCursor(states iter.Seq[*State[T]]) (same bool) {
	for s := range states {
		t.applyState(s)
	}
	cursor := t.resumeCursor
	t.resumeCursor = ""
	if t.cursor() == cursor {
		return true
	}
	t.inOrder = tokenOrderedList[deliveredKey]{}
	t.others = map[string]*deliveredKey{}
	t.dead = 0
	t.sum = t.empty
	return false
}

// applyState takes a state for told, and gives the kind of its event, or 0 if it is none.
func (t *Teller[T]) applyState(s *State[T]) Kind {
	k := t.inOrder.find(s.Key)
	inOrder := k != nil
	if !inOrder {
		k = t.others[s.Key]
	}
	switch {
	case k == nil && s.Hash == 0:
		return 0
	case k == nil:
		t.add(deliveredKey{s.Key, s.Hash, s.Deadline, t.snapshots})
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
			t.dead--
		}
		return Stored
	case inOrder:
		t.noteDeadKey()
	default:
		delete(t.others, s.Key)
	}
	if s.Deadline != 0 {
		return Expired
	}
	return Deleted
}

func (t *Teller[T]) add(k deliveredKey) {
	t.sum += k.hash
	appended := t.inOrder.add(k)
	if !appended {
		t.others[k.key] = new(k)
	}
}

// noteDeadKey notes that a key in order has lost its value. Such keys are removed when they are the majority.
func (t *Teller[T]) noteDeadKey() {
	t.dead++
	if t.dead > len(t.inOrder.items)/2 {
		t.inOrder.deleteFunc(func(k deliveredKey) bool { return k.hash == 0 })
		t.dead = 0
	}
}

// keysMissingFromSnapshot gives the told keys that the last whole state has lacked, in their order.
func (t *Teller[T]) keysMissingFromSnapshot() (keys []deliveredKey) {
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
	slices.SortFunc(keys, func(a, b deliveredKey) int { return strings.Compare(a.key, b.key) })
	return keys
}

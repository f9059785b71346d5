package typed

import (
	"sync"
	"sync/atomic"
)

// A mirrorTable holds the in-memory entries of a [Mirror], by name. One goroutine modifies it, and once it is shared,
// others may read it without a lock. Names added before the table is shared go into a plain map, since a sync.Map
// takes several times as long to fill.
type mirrorTable[T any] struct {
	// shared is set once other goroutines may read the table. From then on, slotIndex and slots do not grow.
	shared     bool
	slotIndex  map[string]int
	slots      []slot[T]
	emptySlots int
	// lateEntries holds the names added after concurrent readers gained access to the table. Its values have the
	// type *entry[T].
	lateEntries sync.Map
}

type slot[T any] struct {
	name  string
	entry atomic.Pointer[entry[T]]
}

func newMirrorTable[T any]() *mirrorTable[T] { return &mirrorTable[T]{slotIndex: map[string]int{}} }

// get returns the entry for a name, or nil.
func (t *mirrorTable[T]) get(name string) *entry[T] {
	if i, ok := t.slotIndex[name]; ok {
		return t.slots[i].entry.Load()
	}
	found, _ := t.lateEntries.Load(name)
	e, _ := found.(*entry[T])
	return e
}

func (t *mirrorTable[T]) all(yield func(string, *entry[T]) bool) {
	for i := range t.slots {
		if e := t.slots[i].entry.Load(); e != nil && !yield(t.slots[i].name, e) {
			return
		}
	}
	t.lateEntries.Range(func(name, e any) bool { return yield(name.(string), e.(*entry[T])) })
}

func (t *mirrorTable[T]) set(name string, e *entry[T]) {
	i, ok := t.slotIndex[name]
	switch {
	case !ok && t.shared:
		t.lateEntries.Store(name, e)
		return
	case !ok:
		i = len(t.slots)
		t.slotIndex[name] = i
		t.slots = append(t.slots, slot[T]{name: name})
	case t.slots[i].entry.Load() == nil:
		t.emptySlots--
	}
	t.slots[i].entry.Store(e)
}

// removeAndCompact removes the entry for a name, and returns the table to use from now on. It builds a new table
// when most slots are empty, so that the names of deleted keys do not stay in memory.
func (t *mirrorTable[T]) removeAndCompact(name string) *mirrorTable[T] {
	i, ok := t.slotIndex[name]
	if !ok {
		t.lateEntries.Delete(name)
		return t
	}
	old := t.slots[i].entry.Swap(nil)
	if old != nil {
		t.emptySlots++
	}
	if t.emptySlots <= len(t.slots)/2 {
		return t
	}
	next := newMirrorTable[T]()
	for name, e := range t.all {
		next.set(name, e)
	}
	next.shared = t.shared
	return next
}

package watch

import (
	"cmp"
	"slices"

	"example.com/kvstore/ring"
)

// A sequence holds items in the order of their keys' tokens, in which owners list them. To append a large
// first state to it takes a fraction of the time that a map would, also in the garbage collector.
// Whoever has one keeps the items that come out of order in a map.
type sequence[T interface{ name() string }] struct {
	items []T
	last  uint64 // no item has a higher token
	next  int    // the place behind the item that was found last, where a listing's next key mostly is
}

// add appends an item if its token is above all others, and reports whether it did.
func (s *sequence[T]) add(item T) bool {
	token := ring.Token(item.name())
	if token <= s.last {
		return false
	}
	if len(s.items) == cap(s.items) {
		s.items = slices.Grow(s.items, len(s.items)) // append would copy a large slice five times over
	}
	s.items, s.last = append(s.items, item), token
	return true
}

// find gives the place of a key's item, which is valid until the sequence changes, or nil.
func (s *sequence[T]) find(key string) *T {
	i := s.next
	if i >= len(s.items) || s.items[i].name() != key {
		token, found := ring.Token(key), false
		if token <= s.last {
			i, found = slices.BinarySearchFunc(s.items, token, func(item T, token uint64) int { return cmp.Compare(ring.Token(item.name()), token) })
		}
		if !found || s.items[i].name() != key {
			return nil
		}
	}
	s.next = i + 1
	return &s.items[i]
}

// deleteFunc removes the items of which drop reports true.
func (s *sequence[T]) deleteFunc(drop func(T) bool) {
	s.items = slices.DeleteFunc(s.items, drop)
	if len(s.items) < cap(s.items)/4 {
		s.items = append([]T(nil), s.items...)
	}
}

package session

import (
	"context"
	"slices"

	"example.com/kvstore/vclock"
)

// An Excerpt is what a session knows of the keys of one call. It has no room for a key that
// is missing.
type Excerpt struct{ Keys []Seen }

// Seen is what a session has seen of one key.
type Seen struct {
	Key  string
	Past vclock.History
	Own  []vclock.Dot
}

// In reports whether ctx carries a session.
func In(ctx context.Context) bool { return Of(ctx) != nil }

// ExcerptOf takes room for the keys in the session that ctx must have, and copies what it knows.
func ExcerptOf(ctx context.Context, keys []string) *Excerpt {
	s := Of(ctx)
	e := &Excerpt{}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		if k := s.findOrAddLocked(key); k != nil {
			e.Keys = append(e.Keys, Seen{key, k.past, slices.Clone(k.own)})
		}
	}
	return e
}

// Context gives a context whose session knows e and has no further room.
func (e *Excerpt) Context(ctx context.Context) context.Context {
	s := &Session{}
	s.mu.seen = map[string]*seenKey{}
	for _, k := range e.Keys {
		s.mu.seen[k.Key] = &seenKey{k.Past, slices.Clone(k.Own)}
	}
	return context.WithValue(ctx, contextKey{}, s)
}

// AddTo has the session of ctx remember e.
func (e *Excerpt) AddTo(ctx context.Context) {
	s := Of(ctx)
	for _, k := range e.Keys {
		s.Note(k.Key, vclock.Version{Past: k.Past})
		for _, dot := range k.Own {
			s.Note(k.Key, vclock.Version{Own: dot})
		}
	}
}

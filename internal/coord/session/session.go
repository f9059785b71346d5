package session

import (
	"context"
	"slices"
	"sync"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// maxSessionKeys is how many keys a session knows the versions of.
const maxSessionKeys = 1000

type contextKey struct{}

// A Session remembers, for each key, what its calls have seen and a read must cover.
type Session struct {
	maxKeys int // of keys
	mu      struct {
		sync.Mutex
		seen map[string]*seenKey
	}
}

// A seenKey is what a session has seen of one key: a history, and the dots of
// writes whose authors could not claim all earlier ones of their actor.
type seenKey struct {
	past vclock.History
	own  []vclock.Dot
}

// With gives a context that carries a new session.
func With(ctx context.Context) context.Context {
	s := &Session{maxKeys: maxSessionKeys}
	s.mu.seen = map[string]*seenKey{}
	return context.WithValue(ctx, contextKey{}, s)
}

// Of gives the context's session, or nil.
func Of(ctx context.Context) *Session {
	s, _ := ctx.Value(contextKey{}).(*Session)
	return s
}

// Covered reports whether v has seen all that the session has of the key.
func (s *Session) Covered(key string, v vclock.Version) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.mu.seen[key]
	if k == nil || !defences.Sessions {
		return true
	}
	return v.Past.Covers(k.past) && !slices.ContainsFunc(k.own, func(d vclock.Dot) bool { return !v.Contains(d) })
}

// Max is the greatest dot that the session has seen of the key.
func (s *Session) Max(key string) vclock.Dot {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.mu.seen[key]
	if k == nil {
		return vclock.Dot{}
	}
	top := k.past.Max()
	for _, d := range k.own {
		if top.Less(d) {
			top = d
		}
	}
	return top
}

// HasSeen reports whether ctx carries a session that has seen any write of the key.
func HasSeen(ctx context.Context, key string) bool {
	s := Of(ctx)
	return s != nil && !s.Max(key).IsZero()
}

// Note remembers that the session has seen v of the key, if there is room. s may be nil.
func (s *Session) Note(key string, v vclock.Version) {
	if s == nil {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.findOrAddLocked(key)
	if k == nil {
		return
	}
	k.past = k.past.Join(v.Past)
	if !v.Own.IsZero() && !slices.Contains(k.own, v.Own) {
		k.own = append(k.own, v.Own)
	}
	k.own = slices.DeleteFunc(k.own, k.past.Contains)
}

// NoteRecord has the session of ctx, if there is one, remember a record of the key.
func NoteRecord(ctx context.Context, key string, r replica.Record) {
	if s := Of(ctx); s != nil && r.Found() {
		set, _ := r.Set() // it has been decoded before
		s.Note(key, vclock.Version{Past: set.History})
	}
}

// findOrAddLocked gives the key's entry, a new one if need be, or nil if there is no room.
func (s *Session) findOrAddLocked(key string) *seenKey {
	k := s.mu.seen[key]
	if k == nil && len(s.mu.seen) < s.maxKeys {
		k = &seenKey{}
		s.mu.seen[key] = k
	}
	return k
}

// HasRoom reports whether the session remembers the key, or could. s may be nil.
func (s *Session) HasRoom(key string) bool {
	if s == nil {
		return true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.seen[key] != nil || len(s.mu.seen) < s.maxKeys
}

package session

import (
	"context"
	"slices"

	"example.com/kvstore/vclock"
)

// KeyHistories is the part of a session that concerns the keys of one call. A key is omitted if the session is too
// full to track it.
type KeyHistories struct{ Keys []KeyHistory }

// A KeyHistory lists the writes of one key that a session has seen.
type KeyHistory struct {
	Key  string
	Past vclock.History
	Own  []vclock.Dot
}

// ExistsInContext reports whether ctx carries a session.
func ExistsInContext(ctx context.Context) bool { return FromContext(ctx) != nil }

// CopyKeyHistories returns a copy of what the session in ctx has seen of the given keys. The session starts to
// track any keys that are new to it. Keys for which it has no room are omitted. ctx must carry a session.
func CopyKeyHistories(ctx context.Context, keys []string) *KeyHistories {
	s := FromContext(ctx)
	e := &KeyHistories{}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		if k := s.findOrAddLocked(key); k != nil {
			e.Keys = append(e.Keys, KeyHistory{key, k.past, slices.Clone(k.own)})
		}
	}
	return e
}

// NewSessionContext returns a context whose session contains the keys of e and cannot track any other key.
func (e *KeyHistories) NewSessionContext(ctx context.Context) context.Context {
	s := &Session{}
	s.mu.seen = map[string]*seenWrites{}
	for _, k := range e.Keys {
		s.mu.seen[k.Key] = &seenWrites{k.Past, slices.Clone(k.Own)}
	}
	return context.WithValue(ctx, contextKey{}, s)
}

// MergeIntoSession marks all the writes listed in e as seen by the session that ctx carries.
func (e *KeyHistories) MergeIntoSession(ctx context.Context) {
	s := FromContext(ctx)
	for _, k := range e.Keys {
		s.MarkVersionSeen(k.Key, vclock.Version{Past: k.Past})
		for _, dot := range k.Own {
			s.MarkVersionSeen(k.Key, vclock.Version{Own: dot})
		}
	}
}

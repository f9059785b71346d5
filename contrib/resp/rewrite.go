package resp

import (
	"errors"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/store"
)

// maxAttempts bounds how often a command starts again because the key has changed under it.
const maxAttempts = 16

var (
	// errUnchanged lets rewrite succeed without writing.
	errUnchanged = errors.New("unchanged")
	errExpiry    = errors.New("another expiry")
)

// rewrite replaces a value by what change makes of it, with an expiry or the zero time. If that
// has passed it deletes the key. change may run more than once.
//
// Update wants the TTL before it reads, so it starts again when change asks for another.
func (s *Server) rewrite(key string, change func(value) ([]byte, time.Time, error)) error {
	var expires time.Time
	var seen kvstore.Version
	for range maxAttempts {
		if passed(expires) {
			return s.db.Delete(s.ctx, key, s.opts.Write, kvstore.Replaces(seen))
		}
		wrote, err := s.db.Update(s.ctx, key, func(it kvstore.Item) ([]byte, error) {
			data, at, err := change(valueOf(it))
			if seen = it.Version; err == nil && !at.Equal(expires) {
				expires, err = at, errExpiry
			}
			return data, err
		}, s.putOptions(expires)...)
		switch {
		case err == nil:
			return uncertain(s.yieldToDelete(seen, wrote))
		case errors.Is(err, errUnchanged):
			return nil
		case !errors.Is(err, errExpiry):
			return err
		}
	}
	return kvstore.ErrConflict
}

// yieldToDelete takes a rewrite back if the value that it had seen was deleted meanwhile. An Update
// survives a concurrent delete, but an EXPIRE must not bring a key back.
//
// A version's floor is the newest plain put or delete, unless it is a horizon.
func (s *Server) yieldToDelete(seen kvstore.Version, wrote kvstore.Item) error {
	now, err := s.load(wrote.Key, kvstore.Default)
	floor := opened(now.Version).Past.Floor
	between := opened(seen).Max().Less(floor) && floor.Less(opened(wrote.Version).Max())
	if err != nil || !between || floor == store.HorizonDot(floor.Stamp) {
		return err
	}
	return s.db.Delete(s.ctx, wrote.Key, s.opts.Write, kvstore.Replaces(wrote.Version))
}

func (s *Server) putOptions(expires time.Time) []kvstore.PutOption {
	if expires.IsZero() {
		return []kvstore.PutOption{s.opts.Write}
	}
	ms := min(max(expires.UnixMilli()-time.Now().UnixMilli(), 1), maxTTL.Milliseconds())
	return []kvstore.PutOption{s.opts.Write, kvstore.TTL(time.Duration(ms) * time.Millisecond)}
}

// mutate changes a counter or set, and gives what that made of it. If the key holds something else,
// convert makes the right kind of that, or fails.
func (s *Server) mutate(key string, m crdt.Mutation, convert func(value) (crdt.State, error)) (value, error) {
	for range maxAttempts {
		it, err := s.db.MutateAndGet(s.ctx, key, m, s.opts.Write)
		if !errors.Is(err, kvstore.ErrWrongType) {
			return valueOf(it), err
		}
		if err := s.rewrite(key, func(v value) ([]byte, time.Time, error) {
			if !v.Found() || v.state.Kind() == m.Kind && v.Siblings() == nil {
				return nil, time.Time{}, errUnchanged
			}
			state, err := convert(v)
			if err != nil {
				return nil, time.Time{}, err
			}
			return state.Append(nil), v.Expires, nil
		}); err != nil {
			return value{}, err
		}
	}
	return value{}, kvstore.ErrConflict
}

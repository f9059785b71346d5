package resp

import (
	"errors"
	"slices"
	"time"

	"example.com/kvstore"
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/bridge"
)

// maxAttempts bounds how often a command starts again because the key has changed under it.
const maxAttempts = 16

var (
	// errUnchanged lets rewrite succeed without writing.
	errUnchanged     = errors.New("unchanged")
	errContended     = replyError(codeTryAgain + " other clients keep overwriting the key")
	errExpiryChanged = errors.New("another expiry")
)

// rewrite replaces a value by what change makes of it, with an expiry or the zero time. If that
// has passed it deletes the key. change may run more than once.
func (r *request) rewrite(key string, change func(value) ([]byte, time.Time, error)) error {
	done, err := r.tryUpdateAtomically(key, func(pending *pendingValue) error {
		data, expires, err := change(pending.value)
		if err == nil {
			pending.put(data, expires)
		}
		return err
	})
	switch {
	case !done:
		return r.rewriteCausally(key, change)
	case err == errUnchanged:
		return nil
	}
	return err
}

// rewriteCausally is rewrite without a ballot. A SET or DEL that comes meanwhile wins, as if the
// rewrite had been just before it. Update alone would bring a deleted value back, and starve among
// many SETs.
func (r *request) rewriteCausally(key string, change func(value) ([]byte, time.Time, error)) (failed error) {
	stored := false // by an earlier attempt, so a failure must not say that nothing happened
	defer func() {
		if stored {
			failed = withUnknownOutcome(failed)
		}
	}()
	// This read takes the room for those that follow, and finds the expiry. Update wants that before
	// it reads, so it starts again for another.
	r.releaseValueMemory()
	first, err := r.loadForWrite(key)
	if err != nil {
		return err
	}
	_, expires, err := change(first)
	if err == errUnchanged {
		return nil
	} else if err != nil {
		return err
	}
	lastRead := first.Item // what was shown last
	for range maxAttempts {
		if r.hasExpired(expires) {
			return r.server.db.Delete(r.ctx, key, r.server.opts.Write, kvstore.Replaces(lastRead.Version))
		}
		var stopped error
		wrote, err := r.server.db.Update(r.ctx, key, func(it kvstore.Item) (data []byte, _ error) {
			var at time.Time
			if lastRead.Found() && wasOverwritten(lastRead, it) {
				stopped = errUnchanged
			} else if data, at, stopped = change(valueOf(it)); stopped == nil && !at.Equal(expires) {
				expires = at
				stopped = errExpiryChanged
			}
			lastRead = it
			return data, stopped
		}, r.server.putOptions(expires)...)
		switch conflict, conflicted := errors.AsType[*kvstore.ConflictError](err); {
		case err == nil:
			return withUnknownOutcome(r.undoIfOverwritten(lastRead, wrote))
		case conflicted && wasOverwritten(lastRead, conflict.Item):
			return nil
		case stopped == nil:
			return err
		case kvstore.OutcomeOf(err) == kvstore.Unknown:
			stored = true
			if err := r.deleteAbandonedSibling(lastRead); err != nil {
				return err
			}
		}
		if stopped == errUnchanged {
			return nil
		} else if stopped != errExpiryChanged {
			return err
		}
	}
	return errContended
}

// wasOverwritten reports whether a plain put or delete has come between two reads. The newest of those
// is the floor of a version, unless that is a horizon.
func wasOverwritten(before, after kvstore.Item) bool {
	floor := after.Version.Clock().Past.Floor
	return before.Version.Clock().Max().Less(floor) && floor != bridge.HorizonDot(floor.Stamp)
}

// undoIfOverwritten deletes what an Update wrote if its base was overwritten or deleted meanwhile.
func (r *request) undoIfOverwritten(lastRead, wrote kvstore.Item) error {
	now, err := r.server.node.ReadBase(r.ctx, wrote.Key, r.server.opts.Write)
	if err != nil || !now.Found() || !wasOverwritten(lastRead, now) || !now.Version.Clock().Past.Floor.Less(wrote.Version.Clock().Max()) {
		return err
	}
	return r.server.db.Delete(r.ctx, wrote.Key, r.server.opts.Write, kvstore.Replaces(wrote.Version))
}

// deleteAbandonedSibling deletes the attempt that a stopped Update has left beside a string, which it might hide.
// That is the sibling that the last item it has shown covers, but does not have.
func (r *request) deleteAbandonedSibling(lastRead kvstore.Item) error {
	if crdt.Encoded(valueOf(lastRead).Value) {
		return nil // they merge, and the attempt may have changes that the other lacks
	}
	now, err := r.server.node.ReadBase(r.ctx, lastRead.Key, r.server.opts.Write)
	for _, sibling := range now.Siblings() {
		same := func(it kvstore.Item) bool { return it.Version.Equal(sibling.Version) }
		if lastRead.Version.After(sibling.Version) && lastRead.Siblings() != nil && !slices.ContainsFunc(lastRead.Siblings(), same) {
			return r.server.db.Delete(r.ctx, lastRead.Key, r.server.opts.Write, kvstore.Replaces(sibling.Version))
		}
	}
	return err
}

func (s *Server) putOptions(expires time.Time) []kvstore.PutOption {
	if expires.IsZero() {
		return []kvstore.PutOption{s.opts.Write}
	}
	return []kvstore.PutOption{s.opts.Write, kvstore.ExpiresAt(s.clampExpiry(expires))}
}

// mutate changes a counter or set, and gives what that made of it. If the key holds something else,
// convert makes the right kind of that, or fails.
func (r *request) mutate(key string, m crdt.Mutation, convert func(value) (crdt.State, error)) (value, error) {
	var made value
	edit := func(pending *pendingValue) error {
		err := pending.mutate(m)
		made = pending.value
		return err
	}
	if r.pending != nil {
		err := edit(r.pending)
		return made, err
	}
	if r.server.db.KeepsSiblings() { // no SET is a plain put there, so the node would take an empty string for none
		r.releaseValueMemory()
		v, err := r.loadForWrite(key)
		if err == nil && v.Found() && len(v.Value) == 0 {
			_, err = convert(value{Item: kvstore.NewItem(key, nil)}) // which fails as for a plain one
		}
		if err != nil {
			return value{}, err
		}
	}
	for attempt := range maxAttempts {
		it, err := r.server.node.Mutate(r.ctx, key, m, r.server.opts.Write)
		if !errors.Is(err, kvstore.ErrWrongType) || kvstore.OutcomeOf(err) != kvstore.NotApplied {
			return valueOf(it), err
		}
		if done, err := r.tryUpdateAtomically(key, edit); done {
			return made, err
		}
		time.Sleep(time.Duration(attempt) * time.Millisecond) // to get out of step with other writers
		if err := r.rewriteCausally(key, func(v value) ([]byte, time.Time, error) {
			if !v.Found() || (v.state.Kind() == m.Kind && v.Siblings() == nil) {
				return nil, time.Time{}, errUnchanged
			}
			state, err := convert(v)
			if err != nil {
				return nil, time.Time{}, err
			}
			if !v.exists() {
				v.Expires = time.Time{} // it was that of an empty set
			}
			return state.Append(nil), v.Expires, nil
		}); err != nil {
			return value{}, err
		}
	}
	return value{}, errContended
}

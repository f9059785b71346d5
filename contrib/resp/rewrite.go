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
	errUnchanged = errors.New("unchanged")
	errContended = replyError(tryAgain + " other clients keep overwriting the key")
	errExpiry    = errors.New("another expiry")
)

// rewrite replaces a value by what change makes of it, with an expiry or the zero time. If that
// has passed it deletes the key. change may run more than once.
func (r *request) rewrite(key string, change func(value) ([]byte, time.Time, error)) error {
	done, err := r.tryStep(key, func(d *draft) error {
		data, expires, err := change(d.value)
		if err == nil {
			d.put(data, expires)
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
			failed = uncertain(failed)
		}
	}()
	// This read takes the room for those that follow, and finds the expiry. Update wants that before
	// it reads, so it starts again for another.
	r.releaseValues()
	first, err := r.loadBase(key)
	if err != nil {
		return err
	}
	_, expires, err := change(first)
	if err == errUnchanged {
		return nil
	} else if err != nil {
		return err
	}
	base := first.Item // what was shown last
	for range maxAttempts {
		if r.passed(expires) {
			return r.server.db.Delete(r.ctx, key, r.server.opts.Write, kvstore.Replaces(base.Version))
		}
		var stopped error
		wrote, err := r.server.db.Update(r.ctx, key, func(it kvstore.Item) (data []byte, _ error) {
			var at time.Time
			if base.Found() && overwritten(base, it) {
				stopped = errUnchanged
			} else if data, at, stopped = change(valueOf(it)); stopped == nil && !at.Equal(expires) {
				expires = at
				stopped = errExpiry
			}
			base = it
			return data, stopped
		}, r.server.putOptions(expires)...)
		switch conflict, conflicted := errors.AsType[*kvstore.ConflictError](err); {
		case err == nil:
			return uncertain(r.yield(base, wrote))
		case conflicted && overwritten(base, conflict.Item):
			return nil
		case stopped == nil:
			return err
		case kvstore.OutcomeOf(err) == kvstore.Unknown:
			stored = true
			if err := r.takeBack(base); err != nil {
				return err
			}
		}
		if stopped == errUnchanged {
			return nil
		} else if stopped != errExpiry {
			return err
		}
	}
	return errContended
}

// overwritten reports whether a plain put or delete has come between two reads. The newest of those
// is the floor of a version, unless that is a horizon.
func overwritten(before, after kvstore.Item) bool {
	floor := after.Version.Clock().Past.Floor
	return before.Version.Clock().Max().Less(floor) && floor != bridge.HorizonDot(floor.Stamp)
}

// yield deletes what an Update wrote if its base was overwritten or deleted meanwhile.
func (r *request) yield(base, wrote kvstore.Item) error {
	now, err := r.server.node.ReadBase(r.ctx, wrote.Key, r.server.opts.Write)
	if err != nil || !now.Found() || !overwritten(base, now) || !now.Version.Clock().Past.Floor.Less(wrote.Version.Clock().Max()) {
		return err
	}
	return r.server.db.Delete(r.ctx, wrote.Key, r.server.opts.Write, kvstore.Replaces(wrote.Version))
}

// takeBack deletes the attempt that a stopped Update has left beside a string, which it might hide.
// That is the sibling that the last item it has shown covers, but does not have.
func (r *request) takeBack(shown kvstore.Item) error {
	if crdt.Encoded(valueOf(shown).Value) {
		return nil // they merge, and the attempt may have changes that the other lacks
	}
	now, err := r.server.node.ReadBase(r.ctx, shown.Key, r.server.opts.Write)
	for _, sibling := range now.Siblings() {
		same := func(it kvstore.Item) bool { return it.Version.Equal(sibling.Version) }
		if shown.Version.After(sibling.Version) && shown.Siblings() != nil && !slices.ContainsFunc(shown.Siblings(), same) {
			return r.server.db.Delete(r.ctx, shown.Key, r.server.opts.Write, kvstore.Replaces(sibling.Version))
		}
	}
	return err
}

func (s *Server) putOptions(expires time.Time) []kvstore.PutOption {
	if expires.IsZero() {
		return []kvstore.PutOption{s.opts.Write}
	}
	return []kvstore.PutOption{s.opts.Write, kvstore.ExpiresAt(s.bounded(expires))}
}

// mutate changes a counter or set, and gives what that made of it. If the key holds something else,
// convert makes the right kind of that, or fails.
func (r *request) mutate(key string, m crdt.Mutation, convert func(value) (crdt.State, error)) (value, error) {
	var made value
	edit := func(d *draft) error {
		err := d.mutate(m)
		made = d.value
		return err
	}
	if r.draft != nil {
		err := edit(r.draft)
		return made, err
	}
	if r.server.db.KeepsSiblings() { // no SET is a plain put there, so the node would take an empty string for none
		r.releaseValues()
		v, err := r.loadBase(key)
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
		if done, err := r.tryStep(key, edit); done {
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

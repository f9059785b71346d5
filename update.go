package kvstore

import (
	"context"
	"errors"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/strong"
	"example.com/kvstore/vclock"
)

// Update lets fn make a new value of the key's present one, and writes that at the level in opts,
// else Options.Write. It returns the item that it wrote, which has no TTL unless opts give one or say
// KeepTTL. If the key has no value fn gets an item that is not Found. If fn returns DeleteKey the key
// is deleted. Any other error of fn ends Update: errors.Is finds it, and OutcomeOf says whether the
// result of an earlier run of fn may have been seen.
//
// If the key is written while fn runs, fn runs again on the new value, up to 8 times; then Update
// returns a ConflictError with the current Item. So fn should have no side effects. Updates of a key
// run one at a time, and one that waits fails with ErrTimeout at its deadline. One whose fn is slow
// holds up the others for 100 ms, or half a second if it is causal, and in a second run for twice as long
// as the first took. fn may call the DB, but must not write the same key.
//
// By default an Update is one step in the order of its key, like a call at Strong: it never undoes an
// acknowledged delete, and fn takes effect once in the value that survives, so increments add up. That
// holds under LastWriterWins at every level of a majority or more, and at Strong under any resolver.
//
// At lower, local and sloppy levels, under the other resolvers, and in an upgraded cluster that has
// not begun format 3 (see Status.Format), it reads at Options.Read, or at its own level while that cannot be had,
// and writes with Replaces of what it has read. While
// nothing fails the key's first owner orders such updates; at a local level that is the first one in
// the caller's data centre. But both sides of a network partition may succeed, and so may two data
// centres. Their values are then siblings, which Options.Conflicts resolves. A delete that runs at the
// same time may be undone, and when fn runs again it may also see values that have been replaced.
func (db *DB) Update(ctx context.Context, key string, fn func(Item) ([]byte, error), opts ...PutOption) (Item, error) {
	w := coord.Write{Key: key}
	if err := applyOptions(&w, opts); err != nil {
		return Item{Key: key}, err
	}
	if ctx != nil {
		w.Step = strong.StepOf(ctx)
	}
	return db.update(ctx, w, fn)
}

// update is Update for the key and the options of w.
func (db *DB) update(ctx context.Context, w coord.Write, fn func(Item) ([]byte, error)) (Item, error) {
	key := w.Key
	w.Op, w.Value = coord.OpUpdate, nil
	switch err := db.prepare(&w, db.opts.Write); {
	case err != nil:
		return Item{Key: key}, err
	case ctx == nil:
		return Item{Key: key}, errNoContext
	case fn == nil:
		return Item{Key: key}, errs.Invalidf("Update's function is nil")
	case w.Replaces:
		return Item{Key: key}, errs.Invalidf("Update replaces what it has read; leave Replaces out")
	case w.Conditional():
		return Item{Key: key}, errs.Invalidf("Update takes no condition; let its function look at the item")
	case w.Level == coord.Strong:
		if err := db.allowStrong(ctx); err != nil {
			return Item{Key: key}, err
		}
	}
	defer db.timed(callUpdate, Consistency(w.Level)).stop()
	var shown Item
	wrote, err := db.coord.Update(ctx, &w, func(siblings vclock.Set, now time.Time) (coord.Write, error) {
		shown = db.opts.Conflicts.resolve(key, siblings, now)
		next, err := db.changed(w, shown, fn)
		if w.Step != nil && next.Op == coord.OpUpdate {
			next.Expires = sentTime(w.Step.Expires)
		}
		return next, err
	})
	switch _, aborted := err.(coord.Abort); {
	case aborted:
		return shown, err
	case err != nil:
		return Item{Key: key}, db.outward(err)
	case wrote.Tombstone:
		return Item{Key: key, Version: Version{wrote.Version}}, nil
	}
	return siblingItem(key, wrote.Sibling, wrote.Version), nil
}

// changed runs the function of an update, and gives its write.
func (db *DB) changed(w coord.Write, it Item, fn func(Item) ([]byte, error)) (coord.Write, error) {
	if w.KeepTTL && it.found {
		w.TTL, w.Expires = 0, sentTime(it.Expires)
	}
	value, err := fn(it)
	switch {
	case errors.Is(err, DeleteKey):
		w.Op, w.TTL, w.Expires = coord.OpDelete, 0, 0
		return w, nil
	case err != nil:
		return w, err
	}
	w.Value = value
	return w, db.prepare(&w, db.opts.Write)
}

package kvstore

import (
	"cmp"
	"context"
	"fmt"
	"iter"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/errs"
	"example.com/kvstore/vclock"
)

// KV is what can be done with keys: by a DB, by a client without storage (not built yet), and by
// the nodes of kvtest.
type KV interface {
	Get(ctx context.Context, key string, opts ...GetOption) (Item, error)
	Put(ctx context.Context, key string, value []byte, opts ...PutOption) (Version, error)
	Delete(ctx context.Context, key string, opts ...DeleteOption) error
	Update(ctx context.Context, key string, fn func(Item) ([]byte, error), opts ...PutOption) (Item, error)
	GetMany(ctx context.Context, keys []string, opts ...GetOption) ([]Item, error)
	Apply(ctx context.Context, b *Batch, opts ...BatchOption) error
	Scan(ctx context.Context, opts ...ScanOption) iter.Seq2[Item, error]
}

var _ KV = (*DB)(nil)

// Get returns the key's value at the level in opts, else Options.Read. At
// Quorum and above the joined answer of the owners asked is held by a quorum of
// owners before Get returns, so no later read at Quorum goes back in time.
//
// The error is ErrNotFound for a key without a value; the Item then carries the
// Version of the tombstone, if there is one.
func (db *DB) Get(ctx context.Context, key string, opts ...GetOption) (Item, error) {
	if err := db.checkKey(key); err != nil {
		return Item{Key: key}, err
	}
	if err := db.enter(ctx); err != nil {
		return Item{Key: key}, err
	}
	defer db.life.Calls.Leave()
	got, err := db.coord.Get(ctx, key, coord.Level(levelIn(opts, db.opts.Read)))
	if err != nil {
		return Item{Key: key}, db.outward(err)
	}
	it, err := db.item(key, got.Record)
	if err == nil && !it.found {
		err = ErrNotFound
	}
	return it, err
}

// Put stores value under key at the level in opts, else Options.Write, and
// returns the version it became. value is not kept.
//
// Without Replaces, and under LastWriterWins, it is a plain write: it supersedes
// whatever was stamped before it. With Replaces it supersedes what that version
// has seen; what it has not seen stays beside it, see Item.Siblings.
//
// A nil error says that the level's number of owners have it durably (under
// SyncAlways). For any other ask OutcomeOf.
func (db *DB) Put(ctx context.Context, key string, value []byte, opts ...PutOption) (Version, error) {
	w := coord.Write{Op: coord.OpPut, Key: key, Value: value}
	if err := applyOptions(&w, opts); err != nil {
		return Version{}, err
	}
	return db.write(ctx, &w)
}

// Delete removes the key's value at the level in opts, else Options.Write. It
// succeeds whether or not there was one. With Replaces it deletes what that
// version has seen, and a value written concurrently stays.
func (db *DB) Delete(ctx context.Context, key string, opts ...DeleteOption) error {
	w := coord.Write{Op: coord.OpDelete, Key: key}
	err := applyOptions(&w, opts)
	if err == nil {
		_, err = db.write(ctx, &w)
	}
	return err
}

func (db *DB) write(ctx context.Context, w *coord.Write) (Version, error) {
	if err := db.prepare(w, db.opts.Write); err != nil {
		return Version{}, err
	}
	if err := db.enter(ctx); err != nil {
		return Version{}, err
	}
	defer db.life.Calls.Leave()
	version, err := db.coord.Put(ctx, w)
	return Version{version}, db.outward(err)
}

// Update reads key at Options.Read, lets fn make a new value of it, and writes
// that with Replaces of what was read, at the level in opts, else Options.Write.
// It returns the item that it wrote, which has no TTL unless opts give one. fn gets an item that is not Found when the
// key has no value. An error of fn ends Update: errors.Is finds it in Update's, and
// OutcomeOf says whether what an earlier run of fn gave may still be seen.
//
// Updates of a key through one node take turns, each with its read, fn and write, so
// fn runs once for each unless others write the key. Those who wait give up with
// ErrTimeout at their own deadline; the turn of one whose fn is slow ends at its
// deadline, at most MaxRequest after its beginning, and that of one whose write is stuck at
// an owner that hangs ends at once. fn may call the DB, but an Update
// of the same key in it waits in vain.
//
// While nothing fails, updates of a key through all nodes have an order, that of its
// first owner, so that each sees the one before: increments add up. At LocalOne and
// LocalQuorum that is the first owner in the data centre of the node that is asked.
// In a partition both sides may succeed, and so may two data centres at those levels;
// what they wrote are siblings then, which Options.Conflicts resolves.
//
// A write that meets values that fn has not seen is refused, or taken back, and fn
// runs again, up to 8 times, with those and what it saw before, among which may be
// values that the new ones were made of; then Update gives ErrConflict, and a
// ConflictError with the current Item. The owner lets a node that it refused be the
// next, if that is back within 100 ms: so where nodes compete for a key fn runs
// about twice for each Update, and a slower one than that may end in ErrConflict. fn
// should have no other effects.
func (db *DB) Update(ctx context.Context, key string, fn func(Item) ([]byte, error), opts ...PutOption) (Item, error) {
	switch err := db.checkKey(key); {
	case err != nil:
		return Item{Key: key}, err
	case ctx == nil:
		return Item{Key: key}, errNoContext
	case fn == nil:
		return Item{Key: key}, errs.Invalidf("Update's function is nil")
	}
	var shown Item
	wrote, err := db.coord.Update(ctx, key, func(siblings vclock.Set) (coord.Write, error) {
		shown = db.opts.Conflicts.resolve(key, siblings, db.cluster.Time())
		value, err := fn(shown)
		w := coord.Write{Op: coord.OpUpdate, Key: key, Value: value}
		if err == nil {
			err = cmp.Or(applyOptions(&w, opts), db.prepare(&w, db.opts.Write))
		}
		if err == nil && w.Replaces {
			err = errs.Invalidf("Update replaces what it has read; leave Replaces out")
		}
		return w, err
	})
	if _, aborted := err.(coord.Abort); aborted {
		return shown, err
	} else if err != nil {
		return Item{Key: key}, db.outward(err)
	}
	return siblingItem(key, wrote.Sibling, wrote.Version), nil
}

// prepare checks a write and fills in what the node's options say. level is its default.
func (db *DB) prepare(w *coord.Write, level Consistency) error {
	w.Level, w.Causal = cmp.Or(w.Level, coord.Level(level)), w.Causal || db.opts.Conflicts.causal()
	if n := len(w.Value); n > db.opts.MaxValueBytes {
		return fmt.Errorf("%w: %d bytes; Options.MaxValueBytes is %d", ErrValueTooLarge, n, db.opts.MaxValueBytes)
	}
	return db.checkKey(w.Key)
}

func (db *DB) checkKey(key string) error {
	switch {
	case key == "":
		return errs.Invalidf("empty key")
	case len(key) > db.opts.MaxKeyBytes:
		return fmt.Errorf("%w: %d bytes; Options.MaxKeyBytes is %d", ErrKeyTooLarge, len(key), db.opts.MaxKeyBytes)
	}
	return nil
}

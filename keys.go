package kvstore

import (
	"cmp"
	"context"
	"iter"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wording"
)

// KV is what can be done with keys: by a DB, by a client without storage, and by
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
	level := levelIn(opts, db.opts.Read)
	if level == Strong {
		if err := db.allowStrong(ctx); err != nil {
			return Item{Key: key}, err
		}
	}
	watch := db.timed(callGet, level)
	got, err := db.coord.Get(ctx, key, coord.Level(level))
	watch.stop()
	if err != nil {
		return Item{Key: key}, db.outward(err)
	}
	it, err := db.itemAt(level, key, got.Record)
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
// With IfAbsent or IfUnchanged it takes effect only if that condition holds.
//
// A nil error says that the level's number of owners have it durably (under
// SyncAlways). For any other ask OutcomeOf.
func (db *DB) Put(ctx context.Context, key string, value []byte, opts ...PutOption) (Version, error) {
	w := coord.Write{Op: coord.OpPut, Key: key, Value: value}
	if err := applyOptions(&w, opts); err != nil {
		return Version{}, err
	}
	if w.KeepTTL && w.Level != coord.Strong {
		it, err := db.update(ctx, w, func(Item) ([]byte, error) { return value, nil })
		return it.Version, err
	}
	return db.write(ctx, callPut, &w)
}

// Delete removes the key's value at the level in opts, else Options.Write. It
// succeeds whether or not there was one. With Replaces it deletes what that
// version has seen, and a value written concurrently stays.
func (db *DB) Delete(ctx context.Context, key string, opts ...DeleteOption) error {
	w := coord.Write{Op: coord.OpDelete, Key: key}
	err := applyOptions(&w, opts)
	if err == nil {
		_, err = db.write(ctx, callDelete, &w)
	}
	return err
}

func (db *DB) write(ctx context.Context, call callKind, w *coord.Write) (Version, error) {
	if err := db.prepare(w, db.opts.Write); err != nil {
		return Version{}, err
	}
	if err := db.enter(ctx); err != nil {
		return Version{}, err
	}
	defer db.life.Calls.Leave()
	if w.Level == coord.Strong {
		if err := db.allowStrong(ctx); err != nil {
			return Version{}, err
		}
	}
	defer db.timed(call, Consistency(w.Level)).stop()
	version, err := db.coord.Put(ctx, w)
	err = db.outward(err)
	if e, ok := err.(*ConflictError); ok {
		e.Refused = w.Conditional()
	}
	return Version{version}, err
}

// prepare checks a write and fills in what the node's options say. level is its default.
func (db *DB) prepare(w *coord.Write, level Consistency) error {
	if level == Strong && (w.Sloppy || w.Replaces) {
		level = Quorum
	}
	w.Level, w.Causal = cmp.Or(w.Level, coord.Level(level)), w.Causal || db.opts.Conflicts.causal()
	if n := len(w.Value); n > db.opts.MaxValueBytes {
		return wording.Errorf("%w: %d bytes; {Options.MaxValueBytes|--max-value-bytes} is %d", ErrValueTooLarge, n, db.opts.MaxValueBytes)
	}
	return db.checkKey(w.Key)
}

func (db *DB) checkKey(key string) error {
	switch {
	case key == "":
		return errs.Invalidf("empty key")
	case len(key) > db.opts.MaxKeyBytes:
		return wording.Errorf("%w: %d bytes; {Options.MaxKeyBytes|--max-key-bytes} is %d", ErrKeyTooLarge, len(key), db.opts.MaxKeyBytes)
	}
	return nil
}

// A Store is all that a service does with its data. A DB, a client and a node of kvtest are each one, so
// code that takes a Store runs embedded, against a cluster elsewhere, and in tests under faults.
type Store interface {
	KV
	Mergeable
	Watcher
	Toucher
}

var _ Store = (*DB)(nil)

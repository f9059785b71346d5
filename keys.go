package kvstore

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/strong"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/vclock"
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
	if err := db.beginCall(ctx); err != nil {
		return Item{Key: key}, err
	}
	defer db.life.Calls.Leave()
	level := levelFromOptions(opts, db.opts.Read)
	if level == Strong {
		if err := db.enableStrongCalls(ctx); err != nil {
			return Item{Key: key}, err
		}
	}
	watch := db.startStopwatch(callGet, level)
	got, err := db.coord.Get(ctx, key, coord.Level(level))
	if err != nil {
		watch.stop()
		return Item{Key: key}, db.toPublicError(err)
	}
	it, err := db.itemAtLevel(level, key, got.Record, db.cluster.Time)
	if err == nil && db.needsExpiryCheck(level, &it, &got.Record) {
		it, err = db.resolveExpiry(ctx, level, it, got)
	}
	watch.stop()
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
	if err := db.prepareWrite(w, db.opts.Write); err != nil {
		return Version{}, err
	}
	if err := db.beginCall(ctx); err != nil {
		return Version{}, err
	}
	defer db.life.Calls.Leave()
	if w.Level == coord.Strong {
		if err := db.enableStrongCalls(ctx); err != nil {
			return Version{}, err
		}
	}
	defer db.startStopwatch(call, Consistency(w.Level)).stop()
	version, err := db.coord.Put(ctx, w)
	err = db.toPublicError(err)
	if e, ok := err.(*ConflictError); ok {
		e.Refused = w.Conditional()
	}
	return Version{version}, err
}

// prepareWrite checks a write and fills in what the node's options say. level is its default.
func (db *DB) prepareWrite(w *coord.Write, level Consistency) error {
	if level == Strong && (w.Sloppy || w.Replaces) {
		level = Quorum
	}
	w.Level, w.Causal = cmp.Or(w.Level, coord.Level(level)), w.Causal || db.opts.Conflicts.keepsSiblings()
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
// as the first took. After other slow functions of the key it may do so for up to 4 s.
// fn may call the DB, but must not write the same key.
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
	w.Op = coord.OpUpdate
	w.Value = nil
	switch err := db.prepareWrite(&w, db.opts.Write); {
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
		if err := db.enableStrongCalls(ctx); err != nil {
			return Item{Key: key}, err
		}
	}
	defer db.startStopwatch(callUpdate, Consistency(w.Level)).stop()
	var shown Item
	wrote, err := db.coord.Update(ctx, &w, func(siblings vclock.Set, now time.Time) (coord.Write, error) {
		shown = db.opts.Conflicts.resolveSiblings(key, siblings, now, false)
		next, err := db.runUpdateFunc(w, shown, fn)
		if w.Step != nil && next.Op == coord.OpUpdate {
			next.Expires = unixMillisOrZero(w.Step.Expires)
		}
		return next, err
	})
	switch _, aborted := err.(coord.Abort); {
	case aborted:
		return shown, err
	case err != nil:
		return Item{Key: key}, db.toPublicError(err)
	case wrote.Tombstone:
		return Item{Key: key, Version: Version{wrote.Version}}, nil
	}
	return siblingItem(key, wrote.Sibling, wrote.Version), nil
}

// runUpdateFunc runs the function of an update, and gives its write.
func (db *DB) runUpdateFunc(w coord.Write, it Item, fn func(Item) ([]byte, error)) (coord.Write, error) {
	if w.KeepTTL && it.found {
		w.TTL, w.Expires = 0, unixMillisOrZero(it.Expires)
	}
	value, err := fn(it)
	switch {
	case errors.Is(err, DeleteKey):
		w.Op = coord.OpDelete
		w.TTL = 0
		w.Expires = 0
		return w, nil
	case err != nil:
		return w, err
	}
	w.Value = value
	return w, db.prepareWrite(&w, db.opts.Write)
}

// The calls and options below depend on what a key holds.

type absentOption uint8

func (absentOption) putOption()    {}
func (absentOption) deleteOption() {}

type unchangedOption struct{ version Version }

func (unchangedOption) putOption()    {}
func (unchangedOption) deleteOption() {}

// IfUnchanged lets a Put or a Delete take effect only if the key has not been written since v: the
// version of an Item that was read, or what an earlier Put returned. Otherwise the error is a
// ConflictError with the current Item, and nothing was written.
//
// A value that has expired has changed. The zero Version matches a key that was never written, or
// whose delete has been forgotten; to create a key use IfAbsent. A call whose outcome was unknown can
// be repeated, since it cannot take effect twice.
func IfUnchanged(v Version) WriteOption { return unchangedOption{v} }

type keepTTLOption uint8

func (keepTTLOption) putOption() {}

// DeleteKey is returned by the function of an Update to delete what it has seen. Update then
// succeeds, with an item that is not Found.
var DeleteKey = errs.DeleteKey

// A Toucher can renew a value: a DB, a client, and a node of kvtest.
type Toucher interface {
	Touch(ctx context.Context, key string, ttl time.Duration) error
}

var _ Toucher = (*DB)(nil)

// Touch makes the key's value expire ttl from now. It keeps the value and its version, and never
// brings one back: if the key is deleted or has expired the error is ErrNotFound. It is a call at the
// level Strong. An item with siblings is ErrConflict, unless they are counters, sets or maps. These
// are merged, and the merge has a new version.
func (db *DB) Touch(ctx context.Context, key string, ttl time.Duration) error {
	w := coord.Write{Op: coord.OpUpdate, Key: key, Options: coord.Options{Touch: true}}
	if err := applyOptions(&w, []PutOption{TTL(ttl)}); err != nil {
		return err
	}
	_, err := db.write(ctx, callUpdate, &w)
	return err
}

// checkStrongOptions raises the level of a write with a condition, and refuses what does not go with that.
func checkStrongOptions(w *coord.Write) error {
	if w.Conditional() {
		w.Level = coord.Strong
	}
	switch {
	case w.Level != coord.Strong:
	case w.Sloppy:
		return errs.Invalidf("a condition or the level strong needs a majority of the owners; {leave Sloppy out|it cannot be sloppy}")
	case w.Replaces:
		return errs.Invalidf("a write with a condition or at the level strong replaces all values; leave {Replaces|--replaces} out, or use {IfUnchanged|--if-version} in its place")
	case w.IfAbsent && w.IfUnchanged:
		return errs.Invalidf("a write has one condition: {IfAbsent or IfUnchanged|--if-absent or --if-version}")
	}
	return nil
}

// nonStrongLevel gives the level of a call that cannot be Strong: the one that it names, else its default.
func nonStrongLevel(call string, named, fallback Consistency) (Consistency, error) {
	switch {
	case named == Strong:
		return named, errs.Invalidf("the level strong is for single keys and their values, not for %s; use quorum", call)
	case named != Default:
		return named, nil
	case fallback == Strong:
		return Quorum, nil
	}
	return fallback, nil
}

// enableStrongCalls must precede a call at the level Strong. The first one begins the format with ballots.
func (db *DB) enableStrongCalls(ctx context.Context) error {
	if db.store.Place().Strong() {
		return nil
	}
	return db.move.EnsureBallotsFormat(ctx)
}

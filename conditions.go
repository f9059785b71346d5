package kvstore

import (
	"context"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/coord"
)

// This file has the calls and options that depend on what a key holds.

type absentOption uint8

// IfAbsent lets a Put or a Delete take effect only if the key has no value. Otherwise the error is a
// ConflictError with the current Item, and nothing was written. Of all callers that try at the same
// time, through any nodes, one succeeds.
//
// A condition raises the level of its call to Strong.
const IfAbsent absentOption = 1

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

// KeepTTL lets a Put or an Update change the value and leave its expiry as it is. A TTL beside it
// counts only if the key has no value. Such a Put reads the key first, as Update does.
const KeepTTL keepTTLOption = 1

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
// level Strong. An item with siblings is ErrConflict, unless they are counters, sets or maps.
func (db *DB) Touch(ctx context.Context, key string, ttl time.Duration) error {
	w := coord.Write{Op: coord.OpUpdate, Key: key, Options: coord.Options{Touch: true}}
	if err := applyOptions(&w, []PutOption{TTL(ttl)}); err != nil {
		return err
	}
	_, err := db.write(ctx, callUpdate, &w)
	return err
}

// checkStrong raises the level of a write with a condition, and refuses what does not go with that.
func checkStrong(w *coord.Write) error {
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

// belowStrong gives the level of a call that cannot be Strong: the one that it names, else its default.
func belowStrong(call string, named, fallback Consistency) (Consistency, error) {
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

// allowStrong must precede a call at the level Strong. The first one begins the format with ballots.
func (db *DB) allowStrong(ctx context.Context) error {
	if db.store.Place().Strong() {
		return nil
	}
	return db.move.NeedBallots(ctx)
}

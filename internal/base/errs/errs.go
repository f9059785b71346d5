package errs

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/wording"
	"example.com/kvstore/lsm"
)

// The kinds of error that callers see. The root package documents them.
var (
	NotFound        = kind("key not found")
	Invalid         = kind("invalid argument")
	KeyTooLarge     = kind("key too large")
	ValueTooLarge   = kind("value too large")
	Unavailable     = kind("not enough live owners")
	Conflict        = kind("conflicting concurrent writes")
	TooManySiblings = kind("too many siblings")
	WrongType       = kind("the key holds something else")
	Overflow        = kind("the count does not fit into 64 bits")
	Overloaded      = kind("overloaded")
	NotReady        = kind("not ready")
	ClockSkew       = kind("clock skew")
	Timeout         = run.ErrTimeout
	Partial         = kind("too few replicas confirmed")
	NoSpace         = kind("no space left on the volume")
	ReadOnly        = kind("read-only after a failed sync")
	DataLoss        = wording.Errorf("kvstore: no undamaged copy is left (the way out is {Restore|'kvctl restore'}, from the stopped members if older copies were put back, else from a backup)")
	Closed          = run.ErrClosed
	Locked          = kind("data directory is in use")
	Incompatible    = kind("incompatible data directory")
	Corrupt         = kind("corrupt file")
	JoinRefused     = kind("join refused")
	Listen          = kind("cannot listen")
	Aborted         = kind("the change was aborted, or another one has taken its place")
)

// DeleteKey is what the function of an Update returns to delete its key.
//
//lint:ignore ST1012 Like fs.SkipDir it tells what to do, and no call returns it.
var DeleteKey = errors.New("kvstore: delete the key")

// Why one node did not do its part. In an error's text they follow the node's name.
var (
	NoAnswer     = reason("no answer yet")
	Superseded   = reason("holds a newer write")
	Damaged      = reason("copy damaged")
	NotOwner     = reason("owns no copy of the key")
	Stale        = reason("knows a newer epoch")
	Disconnected = reason("connection lost")
	Uncertain    = reason("may or may not have it: its log failed")
	Behind       = reason("promised the other owners that nothing so old will follow")
	Down         = reason("dead or not reachable")
	Older        = reason("an older version, which does not know the question")
)

// Replaced is matched by the Unavailable of a client that finds another cluster at its nodes' addresses, and
// none of its own. To try again does not help.
var Replaced = reason("the cluster was replaced")

func kind(text string) error   { return errors.New("kvstore: " + text) }
func reason(text string) error { return errors.New(text) }

// Invalidf is Invalid with an explanation, which may have the choices of package wording.
func Invalidf(format string, a ...any) error {
	return wording.Errorf("%w: "+format, append([]any{Invalid}, a...)...)
}

// Is reports whether err matches any of the targets.
func Is(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(t error) bool { return errors.Is(err, t) })
}

// NotApplied reports whether err is of a kind which promises that nothing was stored.
func NotApplied(err error) bool {
	return Is(err, NotFound, Invalid, KeyTooLarge, ValueTooLarge, Unavailable, Overloaded, NotReady,
		ClockSkew, TooManySiblings, WrongType, Overflow, NoSpace, ReadOnly, DataLoss, Closed,
		Locked, Incompatible, Corrupt, JoinRefused, Listen)
}

// Public gives a kind to an error that is only a reason, which callers cannot name. Other
// errors, such as those of the file system, stay as they are.
func Public(err error) error {
	var as error
	switch {
	case err == nil || hasKind(err):
		return err
	case errors.Is(err, lsm.ErrReadOnly), errors.Is(err, Uncertain):
		as = ReadOnly
	case errors.Is(err, lsm.ErrExhausted):
		as = Overloaded
	case errors.Is(err, lsm.ErrCorrupt):
		as = Corrupt
	case Is(err, NoAnswer, Superseded, Damaged, NotOwner, Stale, Disconnected, Behind, Down, Older):
		as = Unavailable
	default:
		return err
	}
	return fmt.Errorf("%w: %w", as, err)
}

// PublicOfKey is Public for a call that reads or writes keys. Its error always has a kind,
// and that is Partial unless it is certain that nothing was stored.
func PublicOfKey(err error) error {
	if !Is(err, Uncertain, Disconnected, NoAnswer) {
		err = Public(err)
	}
	if err == nil || hasKind(err) {
		return err
	}
	return fmt.Errorf("%w: %w", Partial, err)
}

func hasKind(err error) bool {
	return NotApplied(err) || Is(err, Conflict, Partial, Aborted, context.DeadlineExceeded, context.Canceled)
}

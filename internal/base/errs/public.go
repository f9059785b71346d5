package errs

import (
	"context"
	"errors"
	"fmt"

	"example.com/kvstore/lsm"
)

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

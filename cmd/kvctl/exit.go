package main

import (
	"errors"
	"fmt"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/client"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/cmd/kvctl/internal/rediscopy"
	"example.com/kvstore/lsm"
)

// These are kvctl's exit codes. Scripts depend on the numbers, so they must not change.
const (
	exitFailed      = 1
	exitInvalid     = 2
	exitNotFound    = 3
	exitRetry       = 4
	exitUnknown     = 5
	exitConflict    = 6
	exitDenied      = 7
	exitDisk        = 8
	exitDamaged     = 9
	exitCannotOpen  = 10
	exitRefused     = 11
	exitLockLost    = 12
	exitCannotRun   = 126
	exitNoCommand   = 127
	exitInterrupted = 130
)

// exitCodes maps errors to exit codes. The first matching row wins, because some errors match several rows.
var exitCodes = []struct {
	code int
	errs []error
}{
	{exitDenied, []error{client.ErrDenied, rediscopy.ErrDenied}},
	{exitCannotOpen, []error{kvstore.ErrLocked, kvstore.ErrIncompatible, kvstore.ErrJoinRefused, kvstore.ErrListen, lsm.ErrLocked,
		lsm.ErrIncompatible}},
	{exitDamaged, []error{kvstore.ErrDataLoss, kvstore.ErrCorrupt, rediscopy.ErrDataLoss}},
	{exitDisk, []error{kvstore.ErrNoSpace, kvstore.ErrReadOnly}},
	{exitConflict, []error{kvstore.ErrConflict, kvstore.ErrTooManySiblings, kvstore.ErrWrongType, kvstore.ErrOverflow, kvstore.ErrAborted}},
	{exitInvalid, []error{kvstore.ErrInvalid, kvstore.ErrKeyTooLarge, kvstore.ErrValueTooLarge, lsm.ErrInvalid, records.ErrNoExpiryField,
		records.ErrDoubtfulExpiry, records.ErrOtherStore, records.ErrWrongCharset}},
	{exitNotFound, []error{kvstore.ErrNotFound}},
	{exitRetry, []error{kvstore.ErrUnavailable, kvstore.ErrOverloaded, kvstore.ErrNotReady, kvstore.ErrClockSkew, kvstore.ErrClosed,
		kvstore.ErrTimeout, kvstore.ErrPartial, rediscopy.ErrUnavailable}},
}

func exitCode(err error) int {
	if e, ok := errors.AsType[exitError](err); ok {
		return e.code
	}
	for _, row := range exitCodes {
		if slices.ContainsFunc(row.errs, func(e error) bool { return errors.Is(err, e) }) {
			return row.code
		}
	}
	return exitFailed
}

// An exitError is an error with an explicit exit code.
type exitError struct {
	error
	code int
}

// An exitStatus makes kvctl exit with this code and print no message, even after a signal.
type exitStatus int

func (s exitStatus) Error() string { return fmt.Sprint("exit status ", int(s)) }

func exitf(code int, format string, a ...any) error { return exitError{fmt.Errorf(format, a...), code} }

func usagef(format string, a ...any) error { return exitf(exitInvalid, format, a...) }

// withWriteExitCode gives err the exit code exitUnknown if the write may have been applied.
func withWriteExitCode(err error) error {
	if kvstore.OutcomeOf(err) == kvstore.Unknown {
		return exitError{err, exitUnknown}
	}
	return err
}

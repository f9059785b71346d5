package kvstore

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/coord"
)

// The closed set of errors, for errors.Is. OutcomeOf says what a failed write
// left behind, Retryable whether trying again can help.
var (
	// ErrNotFound: the key has no value: never written, deleted or expired.
	ErrNotFound = errs.NotFound
	// ErrInvalid: an argument or option is wrong; the text says which and why.
	ErrInvalid = errs.Invalid
	// ErrKeyTooLarge: the key is longer than Options.MaxKeyBytes.
	ErrKeyTooLarge = errs.KeyTooLarge
	// ErrValueTooLarge: the value is longer than Options.MaxValueBytes.
	ErrValueTooLarge = errs.ValueTooLarge
	// ErrUnavailable: fewer live owners than the level needs; nothing was sent.
	ErrUnavailable = errs.Unavailable
	// ErrConflict: other values keep turning up beside what Update writes; see
	// ConflictError, which carries the current Item.
	ErrConflict = errs.Conflict
	// ErrTooManySiblings: the key has as many concurrent values as it may have.
	// Read it, merge them and put the result with Replaces.
	ErrTooManySiblings = errs.TooManySiblings
	// ErrWrongType: what the key holds is not a Counter, Set or Map as the call wants
	// it, or no value of the type that package typed wants. Delete the key, or use another one.
	ErrWrongType = errs.WrongType
	// ErrOverflow: a count is, or would be, beyond an int64.
	ErrOverflow = errs.Overflow
	// ErrOverloaded: a queue is full, or no file descriptor or memory is left, which the
	// text says; nothing was done. Retry later.
	ErrOverloaded = errs.Overloaded
	// ErrNotReady: the node has not joined, is starting, or the cluster is
	// agreeing a new epoch. Call Ready, or retry later.
	ErrNotReady = errs.NotReady
	// ErrClockSkew: a clock is further off than Options.MaxClockOffset. A node whose own
	// clock is lets other members coordinate its calls; this is the error when none can.
	ErrClockSkew = errs.ClockSkew
	// ErrTimeout: the deadline passed first. It is also
	// context.DeadlineExceeded. The outcome of a write is unknown, unless the
	// deadline had passed before anything was sent: see OutcomeOf.
	ErrTimeout = errs.Timeout
	// ErrPartial: the level can no longer be met though something was sent. The
	// outcome of a write is unknown.
	ErrPartial = errs.Partial
	// ErrNoSpace: the volume is nearly full. Reads and deletes go on, and other writes by
	// themselves when enough was deleted, has expired, or was made free by others.
	ErrNoSpace = errs.NoSpace
	// ErrReadOnly: a sync of the log failed, so this node takes no writes until
	// it is reopened on a healthy disk.
	ErrReadOnly = errs.ReadOnly
	// ErrDataLoss: no owner has an undamaged copy.
	ErrDataLoss = errs.DataLoss
	// ErrClosed: the DB was closed.
	ErrClosed = errs.Closed
	// ErrLocked: another process, or another DB in this one, has the directory
	// open.
	ErrLocked = errs.Locked
	// ErrIncompatible: the directory has a newer format or belongs to another
	// cluster or node.
	ErrIncompatible = errs.Incompatible
	// ErrCorrupt: a file is damaged; the text says which, where, and what was
	// expected.
	ErrCorrupt = errs.Corrupt
	// ErrJoinRefused: the cluster will not take this node, or has dismissed it; the text
	// says why. Ready returns it.
	ErrJoinRefused = errs.JoinRefused
	// ErrListen: the address in Options.Listen cannot be used.
	ErrListen = errs.Listen
	// ErrAborted: a Change was given up by AbortChange, or overridden by a later one.
	ErrAborted = errs.Aborted
)

var errNoContext = errs.Invalidf("nil context")

// An Outcome says what a call did to the stored data.
type Outcome uint8

const (
	// Applied: the call succeeded at its level.
	Applied Outcome = iota
	// NotApplied: nothing of it will ever be seen.
	NotApplied
	// Unknown: some replicas may hold it, and it may be seen later.
	Unknown
)

// String gives the outcome in words.
func (o Outcome) String() string {
	switch o {
	case Applied:
		return "applied"
	case NotApplied:
		return "not applied"
	}
	return "unknown"
}

// failedOutcome is the outcome of a call that failed.
func failedOutcome(unknown bool) Outcome {
	if unknown {
		return Unknown
	}
	return NotApplied
}

// OutcomeOf answers what the write that returned err left behind. An error that
// is not this package's is Unknown, and so is a BatchError of an Apply some of whose
// writes were applied: each of its KeyErrors has an outcome of its own.
func OutcomeOf(err error) Outcome {
	if err == nil {
		return Applied
	}
	if e, ok := errors.AsType[coord.Abort](err); ok {
		return failedOutcome(e.Unknown)
	}
	if e, ok := errors.AsType[*BatchError](err); ok {
		return e.outcome()
	}
	if e, ok := errors.AsType[*QuorumError](err); ok {
		return e.outcome
	}
	if e, ok := errors.AsType[*ConflictError](err); ok {
		return e.outcome
	}
	return failedOutcome(!errs.NotApplied(err))
}

// Retryable reports whether the same call may succeed later without a change
// of its arguments. After an Unknown outcome retry only what is idempotent. A condition
// that does not hold is an answer, and not retryable.
func Retryable(err error) bool {
	if e, ok := errors.AsType[*ConflictError](err); ok && e.Refused {
		return false
	}
	return !errs.Is(err, ErrJoinRefused, errs.Replaced) && errs.Is(err, ErrConflict, ErrUnavailable, ErrOverloaded, ErrNotReady, ErrClockSkew, context.DeadlineExceeded, ErrPartial, ErrNoSpace)
}

// A QuorumError tells why a request did not reach its level, replica by
// replica. It wraps ErrUnavailable, ErrTimeout, ErrPartial or context.Canceled;
// or, when nothing was stored, the refusal that all asked replicas share
// (ErrOverloaded, ErrNoSpace, ErrReadOnly, …); or ErrDataLoss.
type QuorumError struct {
	Op    string // "get", "put", "delete", "update" or "scan"
	Key   string // of a scan, that of the last item given
	Level Consistency
	// Required answers were needed, Received came, of Alive live owners.
	Required, Received, Alive int
	Replicas                  []ReplicaError

	kind    error
	cause   error // in words, where the kind says less
	outcome Outcome
}

// Error is one line that ends with the outcome.
func (e *QuorumError) Error() string { return e.toCoordFailure().Error() }

func (e *QuorumError) toCoordFailure() *coord.Failure {
	f := &coord.Failure{Op: e.Op, Key: e.Key, Level: coord.Level(e.Level), Required: e.Required, Received: e.Received, Alive: e.Alive,
		Kind: e.kind, Cause: e.cause, Unknown: e.outcome == Unknown}
	for _, r := range e.Replicas {
		f.Replicas = append(f.Replicas, coord.ReplicaError(r))
	}
	return f
}

// Unwrap gives the kind of failure.
func (e *QuorumError) Unwrap() error { return e.kind }

// A ReplicaError is one replica's part in a QuorumError. Err is nil for a
// replica that answered well. When nothing was sent (ErrUnavailable) only the
// replicas that cannot be reached are listed.
type ReplicaError struct {
	Node string
	Err  error
	Took time.Duration
}

// A ConflictError says that a write was given up because of values that it had
// not seen. It matches ErrConflict.
type ConflictError struct {
	// Item is the key as it stands: read by the owner that refused the write.
	Item Item
	// Refused says that the condition of a Put or a Delete does not hold, or that Touch has met
	// siblings. Otherwise an Update has given up.
	Refused bool

	outcome Outcome
}

// Error is one line that ends with the outcome.
func (e *ConflictError) Error() string {
	if e.Refused {
		return fmt.Sprintf("kvstore: the condition does not hold for key %s; outcome: %v", QuoteKey(e.Item.Key), e.outcome)
	}
	return fmt.Sprintf("%v: key %s; outcome: %v", ErrConflict, QuoteKey(e.Item.Key), e.outcome)
}

// Unwrap gives ErrConflict.
func (e *ConflictError) Unwrap() error { return ErrConflict }

// A KeyError is one key's part in a BatchError.
type KeyError struct {
	Index int // in the keys or operations of the call
	Key   string
	Err   error
}

// A BatchError names the keys of a GetMany or an Apply that failed. errors.Is and
// errors.As look at each of their errors.
type BatchError struct {
	// Failed are in the order of the call.
	Failed []KeyError
	// Of is the number of keys or operations of the call.
	Of int

	read bool // of a GetMany
}

// Error tells how many failed, and of the first why.
func (e *BatchError) Error() string {
	f := e.Failed[0]
	return fmt.Sprintf("kvstore: %d of %d keys failed; the first is %s: %v", len(e.Failed), e.Of, QuoteKey(f.Key), f.Err)
}

// Unwrap gives the errors of the keys.
func (e *BatchError) Unwrap() []error {
	all := make([]error, len(e.Failed))
	for i, f := range e.Failed {
		all[i] = f.Err
	}
	return all
}

// outcome is NotApplied only if nothing of the whole batch was.
func (e *BatchError) outcome() Outcome {
	stored := func(f KeyError) bool { return OutcomeOf(f.Err) != NotApplied }
	return failedOutcome(!e.read && (len(e.Failed) < e.Of || slices.ContainsFunc(e.Failed, stored)))
}

// toPublicError translates an error of the coordinator into the types that callers know.
func (db *DB) toPublicError(err error) error {
	switch e := err.(type) {
	case *coord.Failure:
		q := &QuorumError{Op: e.Op, Key: e.Key, Level: Consistency(e.Level), Required: e.Required, Received: e.Received, Alive: e.Alive,
			kind: e.Kind, cause: e.Cause, outcome: failedOutcome(e.Unknown)}
		for _, r := range e.Replicas {
			q.Replicas = append(q.Replicas, ReplicaError(r))
		}
		return q
	case *coord.Conflict:
		at := e.At
		if at.IsZero() {
			at = db.cluster.Time()
		}
		it, err := db.opts.Conflicts.itemFromRecord(e.Key, e.Held, func() time.Time { return at })
		if err != nil {
			return err
		}
		return &ConflictError{Item: it, outcome: failedOutcome(e.Unknown)}
	}
	return errs.ToPublicForKeyCall(err)
}

// batchError is the error of a call for many keys, given that of each; nil if none failed.
func (db *DB) batchError(keys []string, failed []error, read bool) error {
	for i, err := range failed {
		failed[i] = db.toPublicError(err)
	}
	return NewBatchError(keys, failed, read)
}

// ErrReopen comes together with ErrJoinRefused, from Ready and all calls, when the node can join its
// cluster only as an empty one, and will do so if it is closed and opened again with the same
// options. See Options.Rejoin, Options.Bootstrap and RestoreFrom.IfArchived.
var ErrReopen = cluster.ErrReopen

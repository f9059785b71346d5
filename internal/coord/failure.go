package coord

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// These constants name the operations in error messages.
const (
	OpGet    = "get"
	OpPut    = "put"
	OpDelete = "delete"
	OpUpdate = "update"
	OpScan   = "scan"
)

// A QuorumFailure explains why a call did not reach its consistency level. It is filled in while the call runs, and
// Kind is set only when the call fails. The root package converts it to a kvstore.QuorumError, which documents the
// fields.
type QuorumFailure struct {
	Op, Key                   string
	Level                     Level
	Required, Received, Alive int
	Replicas                  []ReplicaError

	// Kind is the error that errors.Is matches. Cause, if set, only adds detail to the message.
	Kind, Cause error
	// Unknown means that the write may have taken effect although the call failed.
	Unknown bool

	sloppy bool
	// stranded is set if this node has not reached a majority of the cluster since it started, but serves this read
	// anyway because its consistency level needs only one replica.
	stranded bool
}

// A ReplicaError is the result of one replica in a failed call.
type ReplicaError struct {
	Node string
	Err  error
	Took time.Duration
}

// Error returns a one-line message that ends with the call's outcome.
func (e *QuorumFailure) Error() string {
	var b strings.Builder
	level := e.Level.String()
	if e.Level == Default {
		// Only a remote client gets here. It cannot name the level, because it does not know the node's default.
		level = "the default level"
	}
	switch {
	case e.Op != OpScan:
		fmt.Fprintf(&b, "%v: %s %s at %v: ", e.Kind, e.Op, group.Quote(e.Key), level)
	case e.Key == "":
		fmt.Fprintf(&b, "%v: scan at %v: ", e.Kind, level)
	default:
		fmt.Fprintf(&b, "%v: scan after %s at %v: ", e.Kind, group.Quote(e.Key), level)
	}
	mayBeStored := e.Unknown && !e.isRead()
	switch {
	case e.Required == 0 && len(e.Replicas) > 0:
		b.WriteString("forwarded to another member, but got no usable answer")
	case e.Required == 0 && mayBeStored:
		b.WriteString("got no usable answer")
	case e.Required == 0:
		b.WriteString("ended before anything was sent")
	case e.Received == 0 && e.Alive < e.Required:
		fmt.Fprintf(&b, "the call needs %d of the owners, and can reach %d", e.Required, e.Alive)
	default:
		fmt.Fprintf(&b, "the call needs %d of the owners, and got a usable answer from %d",
			e.Required, e.Received)
	}
	if e.Cause != nil && !slices.ContainsFunc(e.Replicas, func(r ReplicaError) bool { return r.Err == e.Cause }) {
		fmt.Fprintf(&b, "; %v", e.Cause)
	}
	for _, r := range e.Replicas {
		if r.Err != nil {
			fmt.Fprintf(&b, "; %s: %v", r.Node, r.Err)
		}
	}
	switch {
	case e.isRead():
		b.WriteString("; outcome: nothing was read")
	case e.Unknown:
		b.WriteString("; outcome: unknown")
	default:
		b.WriteString("; outcome: not applied")
	}
	return b.String()
}

func (e *QuorumFailure) isRead() bool { return e.Op == OpGet || e.Op == OpScan }

// Unwrap returns the kind of failure.
func (e *QuorumFailure) Unwrap() error { return e.Kind }

// ErrorWithCause returns the error for a call that failed with cause. Errors such as errs.Unavailable tell the caller that
// nothing was written. If the write may have been stored, ErrorWithCause replaces such a cause with errs.Partial, and
// mentions the cause only in the message.
func (e QuorumFailure) ErrorWithCause(cause error) error {
	e.Kind = cause
	switch {
	case errs.IsAny(cause, errs.Timeout, context.Canceled):
	case e.Unknown && cause != errs.Partial:
		e.Kind = errs.Partial
		e.Cause = cause
	case !e.Unknown && cause == errs.Partial:
		if shared := e.commonReplicaError(); shared != nil {
			e.Kind = shared
		} else if !e.isRead() {
			e.Kind = errs.Unavailable
		}
	case errors.Is(cause, errs.ClockSkew) && len(e.Replicas) > 0:
		// This node's clock is wrong, and the members that it asked to coordinate instead have failed too. Keep
		// their errors in the message.
		e.Kind = errs.ClockSkew
		e.Cause = cause
	case !errs.IsAny(cause, errs.Partial, errs.Unavailable, errs.DataLoss):
		// Return other errors unwrapped. They are not quorum failures, so the replica counts would add nothing.
		return cause
	}
	return &e
}

// commonReplicaError returns the kind of error that all failed replicas share, or nil.
//
// If all replicas are corrupt, it returns errs.DataLoss. At the consistency levels LocalOne and LocalQuorum it
// never reports data loss, because another data centre may have a good copy.
func (e *QuorumFailure) commonReplicaError() error {
	undamaged := func(r ReplicaError) bool { return !errors.Is(r.Err, errs.Damaged) }
	allDamaged := len(e.Replicas) > 0 && !slices.ContainsFunc(e.Replicas, undamaged)
	if allDamaged && !e.Level.isLocal() {
		return errs.DataLoss
	}
	for _, kind := range []error{errs.Overloaded, errs.NotReady, errs.ClockSkew, errs.NoSpace, errs.ReadOnly, errs.Invalid} {
		failed, shared := 0, 0
		for _, r := range e.Replicas {
			if r.Err != nil && r.Err != errs.NoAnswer {
				failed++
				if errors.Is(r.Err, kind) {
					shared++
				}
			}
		}
		if failed > 0 && failed == shared {
			return kind
		}
	}
	return nil
}

// downReplicas returns an errs.Down entry for each target that is down.
func downReplicas(targets []cluster.Target) []ReplicaError {
	var out []ReplicaError
	for _, t := range targets {
		if t.Down {
			out = append(out, ReplicaError{Node: t.ID, Err: errs.Down})
		}
	}
	return out
}

// QuorumFailureCause returns why a call got fewer answers than its consistency level requires: too many owners
// failed, the context was cancelled, or time ran out.
func QuorumFailureCause(ctx context.Context, v replica.Verdict) error {
	// Requests expire together with the context, and either timer may fire first.
	deadline, hasDeadline := ctx.Deadline()
	isLate := hasDeadline && !time.Now().Before(deadline)
	switch {
	case v == replica.Impossible && !isLate:
		return errs.Partial
	case ctx.Err() != nil:
		return run.TranslateContextErr(ctx)
	}
	return errs.Timeout
}

// countsAsFailure reports whether the metrics count err as a failure. They do not if the caller gave up: it canceled
// the call, or began it with a context that had already ended. A deadline that passes during the call does count.
func countsAsFailure(err error, beganTooLate bool) bool {
	return err != nil && !beganTooLate && !errors.Is(err, context.Canceled)
}

// withOpName relabels the QuorumFailure of an internal read or write with the name of the enclosing call.
func withOpName(op string, err error) error {
	if f, ok := err.(*QuorumFailure); ok {
		f.Op = op
	}
	return err
}

// A ConflictError reports that an Update conflicted with a concurrent write, or that a write's condition did not
// hold.
type ConflictError struct {
	Key     string
	Held    replica.Record // the record that caused the conflict
	Unknown bool           // the write may have been stored
	// At is the time that was used to decide which values in Held have expired. It is set only by linearizable
	// calls.
	At time.Time
}

// Error returns the message of errs.Conflict.
func (e *ConflictError) Error() string { return errs.Conflict.Error() }

// Unwrap returns errs.Conflict.
func (e *ConflictError) Unwrap() error { return errs.Conflict }

// A refusedToCoordinateError means that a node declined to coordinate a call and stored nothing. It is safe to try another
// node.
type refusedToCoordinateError struct{ error }

func (r refusedToCoordinateError) Unwrap() error { return r.error }

// asRefusalToCoordinate wraps err in a refusedToCoordinateError, which lets the caller try another node. It returns timeouts and
// cancellations unchanged.
func asRefusalToCoordinate(err error) error {
	if errs.IsAny(err, errs.Timeout, context.Canceled) {
		return err
	}
	return refusedToCoordinateError{err}
}

// failureKind returns the Kind of err if it is a QuorumFailure, and otherwise err.
func failureKind(err error) error {
	if f, ok := err.(*QuorumFailure); ok {
		return f.Kind
	}
	return err
}

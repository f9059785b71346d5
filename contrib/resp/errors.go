package resp

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore"
)

// A replyError is an error as the client gets it. Its first word is a code.
type replyError string

func (e replyError) Error() string { return string(e) }

// Clients compare these texts with those of Redis.
const (
	errSyntax     replyError = "ERR syntax error"
	errNotInteger replyError = "ERR value is not an integer or out of range"
	errOverflow   replyError = "ERR increment or decrement would overflow"
	errWrongType  replyError = "WRONGTYPE Operation against a key holding the wrong kind of value"
	errNoAuth     replyError = "NOAUTH Authentication required."
	errWrongPass  replyError = "WRONGPASS invalid username-password pair or user is disabled."
)

func errorf(format string, args ...any) error {
	return replyError("ERR " + fmt.Sprintf(format, args...))
}

func (r *request) wrongArity() error {
	return errorf("wrong number of arguments for '%s' command", r.cmd.name)
}

// errorReply gives the reply for r.err. Clients repeat a command after MOVED and TRYAGAIN, so those
// are only for what did not happen.
//
// EXEC never says TRYAGAIN: a client would repeat the transaction without its WATCH, or EXEC alone.
func (r *request) errorReply() replyError {
	e := r.toReplyError(r.err, r.cmd != nil && r.cmd.hasFlag(flagWrites))
	if r.cmd != nil && r.cmd.name == "exec" {
		return withoutRetryCode(e)
	}
	return e
}

// toReplyError gives the reply for an error. mayHaveWritten says whether its outcome matters.
func (r *request) toReplyError(err error, mayHaveWritten bool) replyError {
	if e, ok := errors.AsType[replyError](err); ok {
		return e
	}
	if e, ok := errors.AsType[protocolError](err); ok {
		return replyError(e.Error())
	}
	code := "ERR "
	switch {
	case mayHaveWritten && kvstore.OutcomeOf(err) == kvstore.Unknown:
		code = "UNCERTAIN the command may have taken effect: "
	case errors.Is(err, context.Canceled): // Only Close cancels a command.
		return r.toReplyError(errClosing, false)
	case errors.Is(err, kvstore.ErrWrongType):
		return errWrongType
	case errors.Is(err, kvstore.ErrOverflow):
		return errOverflow
	case errors.Is(err, kvstore.ErrNoSpace):
		code = "OOM "
	case errors.Is(err, kvstore.ErrNotReady) && r.cmd.takesKeys():
		if l := r.server.members.currentLayout(r.conn.server.ctx); l.shouldRedirect() {
			return r.movedError(l)
		}
		fallthrough
	case kvstore.Retryable(err):
		code = codeTryAgain + " "
	}
	return withCode(code, err.Error())
}

func withCode(code, text string) replyError {
	// The text may quote a key, and go-redis repeats a command if it finds this anywhere in it.
	return replyError(code + strings.ReplaceAll(text, "-READONLY ", "-readonly "))
}

func withoutRetryCode(e replyError) replyError {
	if rest, found := strings.CutPrefix(string(e), codeTryAgain); found {
		return replyError(codeRejected + rest)
	}
	return e
}

// withUnknownOutcome makes the error of a step, if any, that of a command which has written something.
func withUnknownOutcome(err error) error {
	if err == nil {
		return nil
	}
	return errors.New(err.Error()) // the outcome of a foreign error is unknown
}

// splitBatchError gives each of the n keys or operations of a GetMany or an Apply its part of the error.
func splitBatchError(n int, err error) []error {
	batch, ok := errors.AsType[*kvstore.BatchError](err)
	if !ok {
		return slices.Repeat([]error{err}, n)
	}
	each := make([]error, n)
	for _, f := range batch.Failed {
		each[f.Index] = f.Err
	}
	return each
}

package resp

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"example.com/kvstore"
)

// A replyError is an error in the form sent to the client. Its first word is the error code.
type replyError string

func (e replyError) Error() string { return string(e) }

// These messages must match Redis exactly, because clients compare them.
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

func (r *request) wrongArityError() error {
	return errorf("wrong number of arguments for '%s' command", r.cmd.name)
}

// clientErrorReply returns the reply for r.err. Clients resend a command after MOVED and TRYAGAIN, so these codes are
// used only if the command had no effect.
//
// EXEC never returns TRYAGAIN, because a client would resend the transaction without its WATCH, or resend only the
// EXEC.
func (r *request) clientErrorReply() replyError {
	e := r.toReplyError(r.err, r.cmd != nil && r.cmd.hasFlag(flagWrites))
	if rest, found := strings.CutPrefix(string(e), codeTryAgain); found && r.cmd != nil && r.cmd.name == "exec" {
		return replyError(codeRejected + rest)
	}
	return e
}

// toReplyError converts err to a Redis error reply. If mayHaveWritten is set, an unknown outcome is reported as
// UNCERTAIN.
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
	return errorWithCode(code, err.Error())
}

func errorWithCode(code, text string) replyError {
	// The text may quote a key, and go-redis retries a command if "-READONLY " appears anywhere in the error.
	return replyError(code + strings.ReplaceAll(text, "-READONLY ", "-readonly "))
}

// withUnknownOutcome marks a non-nil err as having an unknown outcome. Use it when a command fails after it may
// have written something.
func withUnknownOutcome(err error) error {
	if err == nil {
		return nil
	}
	// Keep only the text of err. kvstore.OutcomeOf does not recognize the new error, and so returns Unknown.
	return errors.New(err.Error())
}

// splitBatchError returns one error for each of the n keys of a GetMany, or the n operations of an Apply.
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

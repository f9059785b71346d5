package resp

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/tidwall/redcon"

	"example.com/kvstore"
	"example.com/kvstore/contrib/resp/internal/script"
	"example.com/kvstore/internal/bridge"
)

// This file carries out the commands that must be one step in the order of their key: conditions,
// scripts and transactions. They always take a ballot.

const errCrossSlot replyError = "CROSSSLOT Keys in request don't hash to the same slot: " +
	"kvstore runs a script or transaction on one key only; for several, use a plain pipeline (redis-py: transaction=False)"

// A keyNeededError stops a step that began without a key, so that it starts again with this one.
type keyNeededError string

func (keyNeededError) Error() string { return "the step needs its key" }

// runAtomicGroup carries out requests for one key, one after the other, in a single step. One that fails
// leaves the draft as it has found it.
func runAtomicGroup(rs []*request) error {
	first := rs[0]
	edit := func(pending *pendingValue) error {
		for _, r := range rs {
			r.editOrUndo(first.ctx, pending)
		}
		return nil
	}
	done, err := first.tryUpdateAtomically(first.key, edit)
	if !done {
		return first.updateAtomically(first.key, kvstore.Strong, edit)
	}
	return err
}

// runAtomic is atomically for a command that need not have named its key. It then runs without
// one, and again if it turns out to use one.
func runAtomic(r *request) error {
	if r.key == "" {
		r.editOrUndo(r.ctx, &pendingValue{now: r.server.db.Time()})
		key, needed := errors.AsType[keyNeededError](r.err)
		if !needed {
			return r.err
		}
		r.key = string(key)
		r.err = nil
	}
	r.server.keyQueues.runInTurn([]*request{r})
	return r.err
}

// editOrUndo runs a command on a draft, in the time of ctx. Its reply must find room before anything is
// written, since the command cannot run again afterwards.
func (r *request) editOrUndo(ctx context.Context, pending *pendingValue) {
	before := *pending
	own := r.ctx
	r.reply = r.reply[:0]
	r.parts = nil
	r.partBytes = 0
	r.ctx = ctx
	r.pending = pending
	r.err = r.cmd.edit(r)
	r.ctx = own
	r.pending = nil
	if r.err == nil {
		r.err = r.reserveReply(r.replyBytes())
	}
	if r.err == errNoReplyMemory {
		r.err = bridge.ErrFull
	}
	if r.err != nil {
		*pending = before
	}
}

// halveTimeout leaves a script or transaction half of the time that its step still has. The step needs the
// rest even if that is stopped: for the other commands in it, and to end without an error of its own,
// which would blame the cluster and have clients send the script again.
func (r *request) halveTimeout() (restore func()) {
	whole := r.ctx
	deadline, ok := whole.Deadline()
	if !ok || r.nested {
		return func() {}
	}
	half, cancel := context.WithTimeout(whole, time.Until(deadline)/2)
	r.ctx = half
	return func() {
		cancel()
		r.ctx = whole
	}
}

// runNested carries out a command of a script or transaction on r's draft, and gives its reply, which may
// be an error. An error of its own ends the whole of r, which then changes nothing.
func (r *request) runNested(args [][]byte) (*request, error) {
	inner := &request{conn: r.conn, args: args, ctx: r.ctx, pending: r.pending, key: r.pending.key, nested: true}
	inner.err = inner.findCommand()
	if inner.err == nil {
		inner.err = inner.checkNestable()
	}
	if inner.err != nil {
		return inner, nil
	}
	denial := inner.authorize()
	for _, key := range inner.keys() {
		switch {
		case r.pending.hasKey && string(key) != r.pending.key: // a second key ends r, whatever the rights to it
			return nil, cmp.Or[error](denial, errCrossSlot)
		case !r.pending.hasKey && denial == nil:
			return nil, keyNeededError(key)
		}
	}
	switch {
	case denial != nil && r.cmd.hasFlag(flagScript): // A script may catch the denial.
		inner.err = denial
	case denial != nil: // The grants have changed since the command was queued.
		return nil, denial
	case inner.cmd.hasFlag(flagScript):
		// As in Redis, a transaction goes on after a script that is unknown or malformed, or that raises an error.
		// It ends with one that is stopped, since its other commands would be half of what the client has meant.
		inner.err = inner.findScript()
		if inner.err == nil {
			return inner, runScript(inner)
		}
	default:
		inner.runOrUndo()
	}
	return inner, nil
}

// runOrUndo carries out a command of a script or transaction. One that fails leaves the draft as it has found it.
func (r *request) runOrUndo() {
	before := *r.pending
	switch c := r.cmd; {
	case c.edit != nil:
		r.err = c.edit(r)
	case c.runCombined != nil:
		r.err = c.runCombined([]*request{r})
	default:
		r.err = c.run(r)
	}
	if r.err != nil {
		*r.pending = before
	}
}

// checkNestable says why a command cannot be part of a script or transaction.
func (r *request) checkNestable() error {
	switch {
	case r.cmd.hasFlag(flagUnsupported):
		return r.cmd.run(r)
	case !r.cmd.takesKeys() && !r.cmd.hasFlag(flagNestable), r.cmd.hasFlag(flagTxKey):
		return errorf("%s is not allowed in a script or transaction", r.upperArg(0))
	case r.cmd.name == "eval" || r.cmd.name == "eval_ro":
		return convertScriptError(script.CheckSupported(r.args[1]))
	}
	return nil
}

// encodedReply gives the reply, or the error, in one piece.
func (r *request) encodedReply() []byte {
	if r.err != nil {
		return redcon.AppendError(nil, string(r.toReplyError(r.err, false)))
	}
	return slices.Concat(append(r.parts, r.reply)...)
}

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

// A keyNeeded stops a step that began without a key, so that it starts again with this one.
type keyNeeded string

func (keyNeeded) Error() string { return "the step needs its key" }

// atomically carries out requests for one key, one after the other, in a single step. One that fails
// leaves the draft as it has found it.
func atomically(rs []*request) error {
	first := rs[0]
	edit := func(d *draft) error {
		for _, r := range rs {
			r.editOrUndo(first.ctx, d)
		}
		return nil
	}
	done, err := first.tryStep(first.key, edit)
	if !done {
		return first.step(first.key, kvstore.Strong, edit)
	}
	return err
}

// atomicallyAlone is atomically for a command that need not have named its key. It then runs without
// one, and again if it turns out to use one.
func atomicallyAlone(r *request) error {
	if r.key == "" {
		r.editOrUndo(r.ctx, &draft{now: r.server.db.Time()})
		key, needed := errors.AsType[keyNeeded](r.err)
		if !needed {
			return r.err
		}
		r.key = string(key)
		r.err = nil
	}
	r.server.turns.take([]*request{r})
	return r.err
}

// editOrUndo runs a command on a draft, in the time of ctx. Its reply must find room before anything is
// written, since the command cannot run again afterwards.
func (r *request) editOrUndo(ctx context.Context, d *draft) {
	before := *d
	own := r.ctx
	r.reply = r.reply[:0]
	r.parts = nil
	r.partBytes = 0
	r.ctx = ctx
	r.draft = d
	r.err = r.cmd.edit(r)
	r.ctx = own
	r.draft = nil
	if r.err == nil {
		r.err = r.keep(r.replyBytes())
	}
	if r.err == errNoRoom {
		r.err = bridge.ErrFull
	}
	if r.err != nil {
		*d = before
	}
}

// halveTime leaves a script or transaction half of the time that its step still has. The step needs the
// rest even if that is stopped: for the other commands in it, and to end without an error of its own,
// which would blame the cluster and have clients send the script again.
func (r *request) halveTime() (restore func()) {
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

// within carries out a command of a script or transaction on r's draft, and gives its reply, which may
// be an error. An error of its own ends the whole of r, which then changes nothing.
func (r *request) within(args [][]byte) (*request, error) {
	inner := &request{conn: r.conn, args: args, ctx: r.ctx, draft: r.draft, key: r.draft.key, nested: true}
	inner.err = inner.findCommand()
	if inner.err == nil {
		inner.err = inner.checkNested()
	}
	if inner.err != nil {
		return inner, nil
	}
	denial := inner.authorize()
	for _, key := range inner.keys() {
		switch {
		case r.draft.hasKey && string(key) != r.draft.key: // a second key ends r, whatever the rights to it
			return nil, cmp.Or[error](denial, errCrossSlot)
		case !r.draft.hasKey && denial == nil:
			return nil, keyNeeded(key)
		}
	}
	switch {
	case denial != nil && r.cmd.has(scripted): // A script may catch the denial.
		inner.err = denial
	case denial != nil: // The grants have changed since the command was queued.
		return nil, denial
	case inner.cmd.has(scripted):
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
	before := *r.draft
	switch c := r.cmd; {
	case c.edit != nil:
		r.err = c.edit(r)
	case c.combine != nil:
		r.err = c.combine([]*request{r})
	default:
		r.err = c.run(r)
	}
	if r.err != nil {
		*r.draft = before
	}
}

// checkNested says why a command cannot be part of a script or transaction.
func (r *request) checkNested() error {
	switch {
	case r.cmd.has(refused):
		return r.cmd.run(r)
	case !r.cmd.keyed() && !r.cmd.has(nests), r.cmd.has(ownsKey):
		return errorf("%s is not allowed in a script or transaction", r.word(0))
	case r.cmd.name == "eval" || r.cmd.name == "eval_ro":
		return fromScript(script.CheckSupported(r.args[1]))
	}
	return nil
}

// encoded gives the reply, or the error, in one piece.
func (r *request) encoded() []byte {
	if r.err != nil {
		return redcon.AppendError(nil, string(r.describe(r.err, false)))
	}
	return slices.Concat(append(r.parts, r.reply)...)
}

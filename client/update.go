package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"slices"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/wire"
)

// Update lets fn make a new value of the key's present one: see [kvstore.DB.Update]. A node carries
// it out and asks the client for each run of fn, so it takes two round trips. If that node goes
// before anything was written, another one begins anew.
func (c *Client) Update(ctx context.Context, key string, fn func(kvstore.Item) ([]byte, error), opts ...kvstore.PutOption) (kvstore.Item, error) {
	if r, _ := c.recorders(ctx); r != nil {
		return r.Update(ctx, key, fn, slices.Clone(opts)...)
	}
	u := updateTask{fn: fn, watch: coord.StartStopwatch()}
	var err error
	if u.first, err = newRequest(wire.Update, key, nil, opts, c.opts.Write); err == nil && fn == nil {
		err = errs.Invalidf("Update's function is nil")
	}
	if err == nil {
		u.task, err = c.beginTask(ctx, coord.OpUpdate, key, u.first.Level)
	}
	if err == nil {
		u.addSession(&u.first)
		err = u.runWithRetries(u.attempt)
	}
	if err != nil {
		return kvstore.Item{Key: key}, u.blameSlowFunc(err)
	}
	return u.item, u.aborted
}

type updateTask struct {
	task
	first   wire.Request
	fn      func(kvstore.Item) ([]byte, error)
	item    kvstore.Item // what was written, or else what fn saw last
	aborted error        // by fn, which is no reason for a retry whatever it says
	watch   coord.Stopwatch
}

// blameSlowFunc has a failure point at fn, if that has taken the time. The failure need not be a timeout, since
// the node gives the call up a little before the deadline.
func (u *updateTask) blameSlowFunc(err error) error {
	q, ok := err.(*kvstore.QuorumError)
	slow := u.watch.Blame(u.deadline)
	if !ok || slow == nil {
		return err
	}
	told := *q
	if errors.Is(q, errs.Timeout) { // The missing answer would point at the node.
		told = kvstore.QuorumError{Op: q.Op, Key: q.Key, Level: q.Level}
	}
	return kvstore.NewQuorumError(told, q.Unwrap(), slow, kvstore.OutcomeOf(q))
}

// attempt has the conversation with one node.
func (u *updateTask) attempt(r *route) error {
	if err := u.client.updateLimiter.acquire(u.ctx, u.key, u.deadline); err != nil {
		return u.noReplyError(nil, err, false)
	}
	if end := run.Now().Add(r.MaxRequest); end.Before(u.deadline) {
		u.deadline = end // no other node would wait longer for fn
	}
	u.first.Number = u.client.conversations.Add(1)
	next := wire.Request{Op: wire.Next, Number: u.first.Number}
	over := false
	defer func() { // also when fn panics
		if !over {
			stopConversation(r, next.Number)
		}
	}()
	var p wire.Reply
	err := u.exchange(r, &u.first, &p)
	u.client.updateLimiter.release(u.key)
	// Once the node has had a value, only its last reply can say that nothing was stored.
	for hadValue := false; err == nil && p.More; {
		u.item = itemFromWire(u.key, &p.Item)
		began := run.Now()
		value, declined := u.fn(u.item)
		u.watch.Ran(began)
		deletes := errors.Is(declined, kvstore.DeleteKey)
		if deletes {
			value = nil
			declined = nil
		}
		declined = cmp.Or(declined, checkValue(value))
		if declined != nil {
			err = u.reportFuncError(r, declined, hadValue, &p)
			continue
		}
		// 0.2.0 would take a delete for an empty value, but refuses a message with KeepTTL.
		next.Value = value
		next.Delete = deletes
		next.KeepTTL = deletes
		if err := run.ContextErr(u.ctx); err != nil {
			return u.noReplyError(r, err, hadValue)
		}
		if err = u.exchange(r, &next, &p); err != nil && hadValue && p.Number != next.Number {
			return u.noReplyError(r, err, true)
		}
		hadValue = true
	}
	over = p.Number == next.Number
	if err == nil && u.aborted == nil {
		if len(p.Body) == 0 { // else it is that of an earlier run which has taken effect
			p.Item.Value = bytes.Clone(next.Value)
		}
		u.item = itemFromWire(u.key, &p.Item)
	}
	return err
}

// reportFuncError tells the node that fn has given an error in the place of a value. That error is the call's only once
// the node has made sure of what fn saw, which may be a write that is yet to fail. Otherwise p asks for another run.
func (u *updateTask) reportFuncError(r *route, reason error, hadValue bool, p *wire.Reply) error {
	q := wire.Request{Op: wire.Stop, Number: u.first.Number}
	q.IfUnchanged = r.Watches // 0.2.0 would take it for malformed
	err := u.exchange(r, &q, p)
	switch last, isAbort := err.(coord.Abort); {
	case isAbort && !isTransient(last.Err): // else the node has given the call up for a reason of its own
		u.aborted = coord.Abort{Err: reason, Unknown: hadValue && last.Unknown}
	case err != nil && hadValue && p.Number != q.Number:
		return u.noReplyError(r, err, true)
	case errors.Is(err, context.Canceled) && p.Number == q.Number: // versions up to 0.3.0 cancel the call at any Stop
		u.aborted = coord.Abort{Err: reason, Unknown: hadValue}
	default:
		return err
	}
	return nil
}

// stopConversation ends a conversation without waiting. A node that does not hear of it gives up by itself.
func stopConversation(r *route, conversation uint64) {
	_, _ = sendAsync(r.peer, &wire.Request{Op: wire.Stop, Number: conversation}, run.Now().Add(heartbeatTimeout))
}

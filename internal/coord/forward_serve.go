package coord

import (
	"bytes"
	"cmp"
	"context"
	"time"

	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// MaxForwarded bounds the calls that this node coordinates for others at a time.
const MaxForwarded = 256

// writeOf is the call in a message. It shares the message's memory.
func writeOf(q *replica.ForwardRequest) (w Write, err error) {
	w = Write{Op: OpPut, Key: string(q.Key), Value: q.Value, Options: Options{Level: Level(q.Level), TTL: q.TTL, Sloppy: q.Sloppy, Seen: q.Seen},
		Causal: !q.Get && !q.Plain, above: q.Seen.Max(), sole: q.Sole, base: q.Base}
	switch {
	case len(q.Value) > store.MaxValueBytes || len(q.Base.Value) > store.MaxRecordBytes:
		err = replica.ErrTooLarge
	case q.Get:
		w.Op = OpGet
	case q.Mutation != nil:
		w.Op, w.Mutation = OpUpdate, new(crdt.Mutation)
		*w.Mutation, err = crdt.DecodeMutation(q.Mutation)
	case q.Tombstone:
		w.Op = OpDelete
	}
	return w, err
}

// serveForward coordinates a call for another node. It never forwards it again.
func (c *Coordinator) serveForward(r cluster.Request) {
	q, malformed := replica.DecodeForward(bytes.Clone(r.Body))
	w, err := writeOf(&q)
	var v *cluster.View
	if w.from, err = r.From, cmp.Or(malformed, err); w.Causal {
		v = r.AdmitKey(err, &q.Request)
	} else {
		v = r.Admit(err, q.To, q.Epoch, q.Stamp)
	}
	r.Deadline = c.sendersDeadline(q.Stamp, r.Deadline)
	switch {
	case v == nil:
	case !c.cluster.Ready():
		r.Answer(replica.NotReady)
	case c.cluster.CheckStamps() != nil, c.store.Clock.ObserveRecord(&q.Base) != nil:
		r.Answer(replica.ClockSkew)
	case q.Stamp != 0 && c.cluster.Expired(r.Deadline), !c.forwarded.Run(func() { c.coordinateFor(r, v, &w) }):
		r.Answer(replica.Overloaded)
	}
}

// sendersDeadline takes off a deadline the time that the call has surely been under way. That is
// long if this node was frozen, since a deadline is counted from the arrival (rule: not-late).
func (c *Coordinator) sendersDeadline(sent uint64, deadline time.Time) time.Time {
	if sent == 0 { // from an older version
		return deadline
	}
	return deadline.Add(-c.store.Clock.Age(sent))
}

func (c *Coordinator) coordinateFor(r cluster.Request, v *cluster.View, w *Write) {
	if !c.life.Calls.Enter() {
		r.Answer(replica.NotReady)
		return
	}
	defer c.life.Calls.Leave()
	c.Counts.ServedForwards.Add(1)
	var out result
	var err error
	if w.Causal {
		out, err = c.coordinateCausal(c.life.Context(), v, w, r.Deadline)
	} else {
		ctx, cancel := context.WithDeadline(c.life.Context(), r.Deadline)
		defer cancel()
		if w.Op == OpGet {
			out.Found, err = c.getHere(ctx, w.Key, w.Level)
		} else {
			out.version, err = c.putPlain(ctx, w)
		}
	}
	c.answerForward(r, out, err)
}

func (c *Coordinator) answerForward(r cluster.Request, out result, err error) {
	p := replica.ForwardReply{Reply: c.store.Head(replica.OK), Version: out.version, Held: out.Record}
	if p.Dot.Stamp = out.purgedUpTo; err != nil {
		p.Fault, p.Text = errs.Fault(err), err.Error()
	}
	switch e := err.(type) {
	case nil, refusal:
	case *Conflict:
		p.Fault, p.Text, p.Unknown, p.Held = replica.FaultConflict, "", e.Unknown, e.Held
	case *Failure:
		p.Unknown, p.Required, p.Received, p.Alive = e.Unknown, uint8(e.Required), uint8(e.Received), uint8(e.Alive)
	default:
		p.Unknown = !errs.NotApplied(err)
	}
	head, err := p.AppendHead(nil)
	if err != nil { // the version has grown too long
		p = replica.ForwardReply{Reply: p.Reply, Fault: replica.FaultInvalid, Unknown: true, Text: err.Error()}
		head, _ = p.AppendHead(nil)
	}
	r.Reply(head, p.Held.Value)
}

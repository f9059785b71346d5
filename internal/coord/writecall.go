package coord

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// A writeCall is one record on its way to a set of owners, under one dot and in one epoch.
type writeCall struct {
	call
	local   store.Write // this node's share
	self    int         // its index among the targets
	heard   uint64      // for the next send: see tally.heard
	earlier *usage      // for the next send: see tally.earlier
	ownOpen bool        // for the next send of a causal write: see ack.open
	// hint is a copy of the record, if it was acknowledged before every owner had it.
	hint replica.KeyRecord
	// value is the memory for the value of the hint, or for one that was encoded for this call.
	value buffer

	// Guarded by mu.
	tally  tally
	beside replica.Record
	ahead  bool // it counts in Coordinator.backlog
}

// A writeResult is how a writeCall stood when the coordinator stopped waiting.
type writeResult struct {
	replica.Verdict
	newer vclock.Dot // to restamp above
	heard []uint64   // the owners that hold nothing above that
	usage *usage     // matters only for a plain write
	// overtaken says that as many owners as it needs have said paxos.Overtaken.
	overtaken   bool
	outbid      bool           // see tally.outbid
	ballotAbove bool           // see Coordinator.hasBallotAbove; only a plain write asks
	inOrder     bool           // see tally.inOrder
	inDoubt     bool           // see tally.mayHaveBeenRead
	overwritten bool           // see tally.overwritten
	returned    bool           // see call.returned
	epoch       uint64         // the newest that a refusal named
	beside      replica.Record // what owners hold that a causal write did not send, joined
}

func (c *Coordinator) newWriteCall() *writeCall {
	w := &writeCall{call: call{coord: c, decided: make(chan struct{}, 1)}}
	w.local = store.Write{Records: make([]replica.KeyRecord, 1), Origin: store.Local, Done: w.localDone}
	return w
}

// recordOf is replica.FromSet for the record that the call is to send. It is valid until send returns.
func (c *writeCall) recordOf(set vclock.Set) replica.Record {
	if set.IsPlain() {
		return replica.FromSet(set)
	}
	memory := c.value.memoryFor(bytesIn(set.Siblings))
	*memory = vclock.AppendSet((*memory)[:0], set)
	return replica.Record{Dot: set.Max(), Causal: true, Value: *memory}
}

// send sends q to the targets and waits until enough of them have synced it, or that has become
// impossible, or the time is over. Unless it succeeds it reports to f. A causal record that is
// no write-back has been synced here already. Afterwards c must not be used.
func (c *writeCall) send(ctx context.Context, v *cluster.View, q *replica.Request, targets []cluster.Target, need replica.Need, f *Failure, deadline time.Time) writeResult {
	defer c.release()
	c.coord.watchdog.wake()
	c.refs.Store(int32(1 + len(targets)))
	c.targets = append(c.targets[:0], targets...)
	c.self = -1
	c.mu.Lock()
	c.tally.reset(need, len(targets), run.Now())
	c.tally.heedsBallots = heedsBallots(f, targets)
	c.tally.underBallot = q.Record.Dot.Strong()
	c.tally.writeBack = q.Repair
	c.tally.overlooksBlankets = f.Level.overlooksBlankets()
	c.tally.heard, c.heard = c.heard, 0
	c.tally.earlier, c.earlier = c.earlier, nil
	// An objection to a copy matters only if the answer of a read rests on that copy.
	readRestsOnIt := f.Op == OpGet && !need.None()
	if q.Repair && !readRestsOnIt {
		c.tally.heard = math.MaxUint64
	}
	c.local.Began = c.tally.start
	c.waiting = true
	c.deadline = deadline
	c.returned = false
	if need.None() {
		c.wakeLocked()
	}
	c.mu.Unlock()

	q.Epoch, q.Stamp = v.Number, c.coord.store.Clock.At(c.local.Began)
	if c.coord.store.SyncsAsynchronously() {
		c.coord.store.Prefetch(lsm.Token(q.Key))
	}
	c.fanOut(v, q, need, deadline)

	c.awaitAndLock(ctx.Done())
	out := c.tally.result(targets)
	out.beside = c.beside
	out.returned = c.returned
	if out.Verdict != replica.Done {
		c.tally.report(f, targets)
		c.tally.noteSilent(targets)
	}
	mayNeedHint := out.Verdict == replica.Done && c.tally.Acked() < len(targets) && !q.Repair
	if mayNeedHint && !f.Level.Majority(len(targets)) {
		c.holdBackLocked(ctx, deadline)
	}
	c.beside = replica.Record{} // after the last wait: the next write of this call has another key
	c.mu.Unlock()
	if mayNeedHint {
		c.hint.Key = append(c.hint.Key[:0], q.Key...)
		c.hint.Record = q.Record
		c.hint.Value = c.value.copyOf(q.Record.Value)
	}
	return out
}

// fanOut asks every target, this node last. Each leads to one call of note.
func (c *writeCall) fanOut(v *cluster.View, q *replica.Request, need replica.Need, deadline time.Time) {
	op := replica.OpWrite
	if q.Record.Causal && !q.Repair && !q.Record.Dot.Strong() {
		op = replica.OpCausal
	}
	c.head = q.AppendWriteHead(c.head[:0])
	var relayed, unsent uint64
	var refusal error
	for i, t := range c.targets {
		switch {
		case relayed>>i&1 == 1:
		case t.StandIn != nil:
			c.askStandIn(v, i, *q, deadline)
		case t.Local():
			c.self = i
		case !t.Near:
			relayed |= c.askCentre(i, relayed, op, q.Record.Value, deadline)
		default:
			replica.Redirect(c.head, t.UID)
			if err := t.Peer.Call(op, deadline, c.head, q.Record.Value, c, uint64(i)); err != nil {
				refusal = errs.FromSend(err)
				unsent |= 1 << i
				c.note(i, ack{err: refusal})
			}
		}
	}
	switch {
	case c.self < 0:
	case op == replica.OpCausal:
		c.note(c.self, ack{open: c.ownOpen})
	case unsent != 0 && !need.Possible(unsent, len(c.targets)): // a copy here would only make the outcome unknown
		c.note(c.self, ack{err: refusal})
	default:
		c.local.Records[0] = replica.KeyRecord{Key: q.Key, Record: q.Record}
		c.local.Epoch = v.Number
		c.local.Source = replica.Fresh
		if q.Repair {
			c.local.Source = replica.WrittenBack
		}
		c.coord.owner.Write(&c.local, deadline)
	}
}

// askCentre asks target i, and all later ones behind the same link, with one copy of the write. It gives a
// bit for each. Those in skip have been asked.
func (c *writeCall) askCentre(i int, skip uint64, op replica.Op, value []byte, deadline time.Time) (asked uint64) {
	var to []*cluster.Node
	var tags []uint64
	for j, t := range c.targets {
		unasked := j > i && skip>>j&1 == 0 && t.StandIn == nil
		if j == i || (unasked && t.SharesLink(c.targets[i].Node)) {
			to = append(to, t.Node)
			tags = append(tags, uint64(j))
			asked |= 1 << j
		}
	}
	c.coord.cluster.Multicast(to, op, slices.Concat(c.head, value), deadline, func(n int, reply []byte, err error) { c.Complete(tags[n], reply, err) })
	return asked
}

// askStandIn has a counted hint kept in the place of target i.
func (c *writeCall) askStandIn(v *cluster.View, i int, q replica.Request, deadline time.Time) {
	n := c.targets[i].StandIn
	owners := []uint64{c.targets[i].UID}
	if n.Local() {
		c.coord.hints.KeepSloppy(v.Number, replica.KeyRecord{Key: q.Key, Record: q.Record}, owners, func(s replica.Status) { c.note(i, c.coord.ackOf(s, vclock.Dot{}, 0)) })
		return
	}
	q.To = n.UID
	hint := replica.HintRequest{Request: q, Targets: owners, Counted: true}
	if err := n.Peer.Call(replica.OpHint, deadline, hint.AppendHead(nil), q.Record.Value, c, uint64(i)); err != nil {
		c.note(i, ack{err: errs.FromSend(err)})
	}
}

// Complete takes the answer of another node. It must not block.
func (c *writeCall) Complete(tag uint64, body []byte, err error) {
	if err != nil {
		c.note(int(tag), ack{err: errs.FromCall(err), unsure: errs.MayHaveActed(err)})
		return
	}
	p, err := replica.DecodeReply(body)
	if err == nil && p.Record.Found() {
		err = c.joinBeside(p.Record)
	}
	if err != nil {
		c.note(int(tag), ack{err: err, unsure: true})
		return
	}
	c.coord.cluster.ObserveReply(&p, cmp.Or(c.targets[tag].StandIn, c.targets[tag].Node))
	a := c.coord.ackOf(p.Status, p.Dot, p.Epoch)
	a.open = p.Open
	c.note(int(tag), a)
}

// joinBeside takes in what an owner holds beside a causal write.
func (c *writeCall) joinBeside(rec replica.Record) error {
	if rec.Digest {
		return replica.ErrMalformed
	}
	if err := c.coord.store.Clock.ObserveRecord(&rec); err != nil {
		return err
	}
	rec.Value = bytes.Clone(rec.Value)
	c.mu.Lock()
	defer c.mu.Unlock()
	joined, err := replica.Join(c.beside, rec)
	if err == nil && c.waiting {
		c.beside = joined
	}
	return err
}

// localDone takes this node's answer.
func (c *writeCall) localDone(logErr error) {
	c.local.Records[0] = replica.KeyRecord{}
	a := c.coord.ackOf(c.local.Answers[0].Status, c.local.Answers[0].Dot, c.coord.store.Place().Number)
	if logErr != nil {
		a.err = logErr // it says more than the status
	}
	c.note(c.self, a)
}

// note counts the answer of target i and drops its reference.
func (c *writeCall) note(i int, a ack) {
	c.mu.Lock()
	c.tally.note(i, a)
	if c.ahead {
		c.catchUpLocked(a)
	} else if c.waiting {
		c.shortenWaitLocked()
	}
	c.mu.Unlock()
	c.release()
}

// shortenWaitLocked wakes the coordinator if the answers so far are all that it needs. If further ones
// would merely be of use it waits for them only briefly, since their owners may hang.
func (c *writeCall) shortenWaitLocked() {
	t := &c.tally
	decided := t.decided(c.targets)
	if !decided && !t.outbid {
		return
	}
	// A write that is outbid goes on with an inquiry, for which enough owners should have stored it.
	mayGoOn := decided || t.need.Met(t.stored)
	if mayGoOn && !t.worthAWait(c.targets) {
		c.wakeLocked()
		return
	}
	c.deadline = run.Earlier(c.deadline, run.Now().Add(patienceFor(c.targets)))
}

// release drops one reference. With the last one it is known which owners need a hint.
func (c *writeCall) release() {
	if c.refs.Add(-1) != 0 {
		return
	}
	if c.hint.Found() {
		c.coord.hints.Keep(c.hint, c.tally.missed(c.targets))
		c.hint.Dot = vclock.Dot{}
		c.hint.Value = nil
	}
	c.value.release()
	c.ownOpen = false
	c.coord.writes.Put(c)
}

const (
	// maxAhead is how many writes may be ahead before their callers are held back.
	maxAhead = 512
	// holdFor bounds how long one is.
	holdFor = 100 * time.Millisecond
)

// A backlog counts the writes that are ahead: acknowledged at a low level, while a majority of their
// owners in this data centre has yet to answer. Callers that wait for no other node would
// otherwise fill the queues to those, and what overflows would become hints.
type backlog struct {
	writes atomic.Int32
	// stuck says that a caller was held in vain, and that no write has caught up since.
	stuck atomic.Bool
}

// isAheadLocked reports whether too few near owners have the write, and more may get it.
func (c *writeCall) isAheadLocked() bool {
	var near, acked, pending int
	for i, a := range c.tally.answers {
		if !c.targets[i].Near {
			continue
		}
		near++
		if !a.Done {
			pending++
		} else if a.Err == nil {
			acked++
		}
	}
	return pending > 0 && acked < replica.Majority(near)
}

// holdBackLocked counts an acknowledged write that is ahead. If too many are, it waits until this
// one has caught up, without mu.
func (c *writeCall) holdBackLocked(ctx context.Context, deadline time.Time) {
	c.ahead = c.isAheadLocked()
	if !c.ahead {
		return
	}
	ahead := c.coord.backlog.writes.Add(1)
	if ahead <= maxAhead || c.coord.backlog.stuck.Load() {
		return
	}
	now := run.Now()
	if deadline.Sub(now) < 2*holdFor {
		return // a success must not come too late
	}
	c.waiting, c.deadline = true, now.Add(holdFor)
	c.mu.Unlock()
	c.awaitAndLock(ctx.Done())
	if c.ahead && ctx.Err() == nil {
		c.coord.backlog.stuck.Store(true)
	}
}

// catchUpLocked takes an answer to a write that is ahead.
func (c *writeCall) catchUpLocked(a ack) {
	c.ahead = c.isAheadLocked()
	if c.ahead {
		return
	}
	c.coord.backlog.writes.Add(-1)
	if a.err == nil && c.coord.backlog.stuck.Load() {
		c.coord.backlog.stuck.Store(false)
	}
	c.wakeLocked()
}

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
	local          store.Write    // this node's share
	self           int            // its index among the targets
	heard          uint64         // for the next send: see tally.heard
	earlier        *parentReports // for the next send: see tally.earlier
	localContested bool           // for the next send of a causal write: see ack.open
	// hint is a copy of the record, if it was acknowledged before every owner had it.
	hint replica.KeyRecord
	// value is the memory for the value of the hint, or for one that was encoded for this call.
	value valueBuffer

	// Guarded by mu.
	tally      tally
	ownersHold replica.Record
	inBacklog  bool // it counts in Coordinator.backlog
}

// A writeResult is how a writeCall stood when the coordinator stopped waiting.
type writeResult struct {
	replica.Verdict
	newer         vclock.Dot     // to restamp above
	heard         []uint64       // the owners that hold nothing above that
	parentReports *parentReports // matters only for a plain write
	// supersededUnseen says that as many owners as it needs have said paxos.Overtaken.
	supersededUnseen bool
	preempted        bool           // see tally.outbid
	ballotAbove      bool           // see Coordinator.hasBallotAbove; only a plain write asks
	inOrder          bool           // see tally.inOrder
	mayHaveBeenRead  bool           // see tally.mayHaveBeenRead
	overwritten      bool           // see tally.overwritten
	ownerReconnected bool           // see call.returned
	epoch            uint64         // the newest that a refusal named
	ownersHold       replica.Record // what owners hold that a causal write did not send, joined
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
	memory := c.value.memoryFor(totalValueBytes(set.Siblings))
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
	c.tally.respectsBallots = respectsBallots(f, targets)
	c.tally.underBallot = q.Record.Dot.Strong()
	c.tally.isReadRepair = q.Repair
	c.tally.ignoresRangePromises = f.Level.ignoresRangePromises()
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
	c.ownerReconnected = false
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
	out.ownersHold = c.ownersHold
	out.ownerReconnected = c.ownerReconnected
	if out.Verdict != replica.Done {
		c.tally.fillFailure(f, targets)
		c.tally.noteSilent(targets)
	}
	mayNeedHint := out.Verdict == replica.Done && c.tally.Acked() < len(targets) && !q.Repair
	if mayNeedHint && !f.Level.Majority(len(targets)) {
		c.throttleLocked(ctx, deadline)
	}
	c.ownersHold = replica.Record{} // after the last wait: the next write of this call has another key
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
				c.noteAnswer(i, writeReply{err: refusal})
			}
		}
	}
	switch {
	case c.self < 0:
	case op == replica.OpCausal:
		c.noteAnswer(c.self, writeReply{contested: c.localContested})
	case unsent != 0 && !need.Possible(unsent, len(c.targets)): // a copy here would only make the outcome unknown
		c.noteAnswer(c.self, writeReply{err: refusal})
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
		c.coord.hints.KeepSloppy(v.Number, replica.KeyRecord{Key: q.Key, Record: q.Record}, owners, func(s replica.Status) { c.noteAnswer(i, c.coord.newWriteReply(s, vclock.Dot{}, 0)) })
		return
	}
	q.To = n.UID
	hint := replica.HintRequest{Request: q, Targets: owners, Counted: true}
	if err := n.Peer.Call(replica.OpHint, deadline, hint.AppendHead(nil), q.Record.Value, c, uint64(i)); err != nil {
		c.noteAnswer(i, writeReply{err: errs.FromSend(err)})
	}
}

// Complete takes the answer of another node. It must not block.
func (c *writeCall) Complete(tag uint64, body []byte, err error) {
	if err != nil {
		c.noteAnswer(int(tag), writeReply{err: errs.FromCall(err), unsure: errs.MayHaveActed(err)})
		return
	}
	p, err := replica.DecodeReply(body)
	if err == nil && p.Record.Found() {
		err = c.mergeOwnerRecord(p.Record)
	}
	if err != nil {
		c.noteAnswer(int(tag), writeReply{err: err, unsure: true})
		return
	}
	c.coord.cluster.ObserveReply(&p, cmp.Or(c.targets[tag].StandIn, c.targets[tag].Node))
	a := c.coord.newWriteReply(p.Status, p.Dot, p.Epoch)
	a.contested = p.Open
	c.noteAnswer(int(tag), a)
}

// mergeOwnerRecord takes in what an owner holds beside a causal write.
func (c *writeCall) mergeOwnerRecord(rec replica.Record) error {
	if rec.Digest {
		return replica.ErrMalformed
	}
	if err := c.coord.store.Clock.ObserveRecord(&rec); err != nil {
		return err
	}
	rec.Value = bytes.Clone(rec.Value)
	c.mu.Lock()
	defer c.mu.Unlock()
	joined, err := replica.Join(c.ownersHold, rec)
	if err == nil && c.waiting {
		c.ownersHold = joined
	}
	return err
}

// localDone takes this node's answer.
func (c *writeCall) localDone(logErr error) {
	c.local.Records[0] = replica.KeyRecord{}
	a := c.coord.newWriteReply(c.local.Answers[0].Status, c.local.Answers[0].Dot, c.coord.store.Place().Number)
	if logErr != nil {
		a.err = logErr // it says more than the status
	}
	c.noteAnswer(c.self, a)
}

// noteAnswer counts the answer of target i and drops its reference.
func (c *writeCall) noteAnswer(i int, a writeReply) {
	c.mu.Lock()
	c.tally.noteAnswer(i, a)
	if c.inBacklog {
		c.updateBacklogLocked(a)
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
	decided := t.isDecided(c.targets)
	if !decided && !t.preempted {
		return
	}
	// A write that is outbid goes on with an inquiry, for which enough owners should have stored it.
	mayGoOn := decided || t.need.Met(t.stored)
	if mayGoOn && !t.shouldAwaitMoreAnswers(c.targets) {
		c.wakeLocked()
		return
	}
	c.deadline = run.Earlier(c.deadline, run.Now().Add(hedgeDelay(c.targets)))
}

// release drops one reference. With the last one it is known which owners need a hint.
func (c *writeCall) release() {
	if c.refs.Add(-1) != 0 {
		return
	}
	if c.hint.Found() {
		c.coord.hints.Keep(c.hint, c.tally.ownersNeedingHint(c.targets))
		c.hint.Dot = vclock.Dot{}
		c.hint.Value = nil
	}
	c.value.release()
	c.localContested = false
	c.coord.writes.Put(c)
}

const (
	// maxBacklogWrites is how many writes may be ahead before their callers are held back.
	maxBacklogWrites = 512
	// maxThrottleDelay bounds how long one is.
	maxThrottleDelay = 100 * time.Millisecond
)

// A replicationBacklog counts the writes that are ahead: acknowledged at a low level, while a majority of their
// owners in this data centre has yet to answer. Callers that wait for no other node would
// otherwise fill the queues to those, and what overflows would become hints.
type replicationBacklog struct {
	writes atomic.Int32
	// stuck says that a caller was held in vain, and that no write has caught up since.
	stuck atomic.Bool
}

// awaitsLocalMajorityLocked reports whether too few near owners have the write, and more may get it.
func (c *writeCall) awaitsLocalMajorityLocked() bool {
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

// throttleLocked counts an acknowledged write that is ahead. If too many are, it waits until this
// one has caught up, without mu.
func (c *writeCall) throttleLocked(ctx context.Context, deadline time.Time) {
	c.inBacklog = c.awaitsLocalMajorityLocked()
	if !c.inBacklog {
		return
	}
	ahead := c.coord.backlog.writes.Add(1)
	if ahead <= maxBacklogWrites || c.coord.backlog.stuck.Load() {
		return
	}
	now := run.Now()
	if deadline.Sub(now) < 2*maxThrottleDelay {
		return // a success must not come too late
	}
	c.waiting, c.deadline = true, now.Add(maxThrottleDelay)
	c.mu.Unlock()
	c.awaitAndLock(ctx.Done())
	if c.inBacklog && ctx.Err() == nil {
		c.coord.backlog.stuck.Store(true)
	}
}

// updateBacklogLocked takes an answer to a write that is ahead.
func (c *writeCall) updateBacklogLocked(a writeReply) {
	c.inBacklog = c.awaitsLocalMajorityLocked()
	if c.inBacklog {
		return
	}
	c.coord.backlog.writes.Add(-1)
	if a.err == nil && c.coord.backlog.stuck.Load() {
		c.coord.backlog.stuck.Store(false)
	}
	c.wakeLocked()
}

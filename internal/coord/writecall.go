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

// A writeCall sends one record to a set of owners and collects their answers. Each retry uses a new writeCall.
type writeCall struct {
	call
	local             store.Write             // the write to this node's store
	self              int                     // this node's index among the targets, or -1
	earlierResponders uint64                  // copied to the tally by the next send
	earlierReports    *writeVisibilityReports // copied to the tally by the next send
	// localContested is set if this node stored the causal write while a Paxos ballot was in progress.
	localContested bool
	// hint is a copy of the record, if it was acknowledged before every owner had it.
	hint replica.KeyRecord
	// value backs the hint's value, or a value that encodeRecord has encoded.
	value valueBuffer

	// Guarded by mu.
	tally      tally
	ownersHold replica.Record
	inBacklog  bool // the write is counted in Coordinator.backlog
}

// A writeResult is the state of a writeCall when the coordinator stopped waiting.
type writeResult struct {
	replica.Verdict
	newer             vclock.Dot              // a retry must use a timestamp above this dot
	responders        []uint64                // UIDs of the owners that hold nothing above newer
	visibilityReports *writeVisibilityReports // matters only for a last-writer-wins write
	// supersededUnseen is set if a quorum reported that a newer write arrived first, so that this Paxos proposal
	// was never visible.
	supersededUnseen     bool
	preempted            bool // see tally.preempted
	higherBallotPromised bool // see Coordinator.hasPromisedHigherBallot; set only for last-writer-wins writes
	canKeepTimestamp     bool // see tally.canKeepTimestamp
	mayHaveBeenRead      bool // see tally.mayHaveBeenRead
	overwritten          bool // see tally.overwritten
	ownerReconnected     bool
	epoch                uint64         // the newest epoch reported in a refusal
	ownersHold           replica.Record // the merge of the owners' records that differ from a causal write
}

func (c *Coordinator) newWriteCall() *writeCall {
	w := &writeCall{call: call{coord: c, decided: make(chan struct{}, 1)}}
	w.local = store.Write{Records: make([]replica.KeyRecord, 1), Origin: store.Local, Done: w.onLocalWriteDone}
	return w
}

// encodeRecord is like replica.FromSet, but encodes into the call's buffer. The result is valid until send returns.
func (c *writeCall) encodeRecord(set vclock.Set) replica.Record {
	if set.IsPlain() {
		return replica.FromSet(set)
	}
	memory := c.value.bufferForSize(totalValueBytes(set.Siblings))
	*memory = vclock.AppendSet((*memory)[:0], set)
	return replica.Record{Dot: set.Max(), Causal: true, Value: *memory}
}

// send sends q to the targets and waits until enough have synced it, that becomes impossible, or the deadline
// passes. On failure it fills in f. A causal write must already be synced locally. send releases c.
func (c *writeCall) send(
	ctx context.Context, v *cluster.View, q *replica.Request, targets []cluster.Target, need replica.Need, f *Failure, deadline time.Time,
) writeResult {
	defer c.release()
	c.coord.watchdog.wake()
	c.refs.Store(int32(1 + len(targets)))
	c.targets = append(c.targets[:0], targets...)
	c.self = -1
	c.mu.Lock()
	c.tally.reset(need, len(targets), run.Now())
	c.tally.orderedWithPaxos = mustOrderWithPaxosWrites(f, targets)
	c.tally.isAccept = q.Record.Dot.Strong()
	c.tally.isReadRepair = q.Repair
	c.tally.ignoresForgottenPromises = f.Level.ignoresForgottenPromises()
	c.tally.earlierResponders = c.earlierResponders
	c.earlierResponders = 0
	c.tally.earlierReports = c.earlierReports
	c.earlierReports = nil
	// Count rejections of a repair as acknowledgements, unless a read needs the repair to succeed before it can
	// return.
	readRestsOnIt := f.Op == OpGet && !need.None()
	if q.Repair && !readRestsOnIt {
		c.tally.earlierResponders = math.MaxUint64
	}
	c.local.Began = c.tally.start
	c.waiting = true
	c.deadline = deadline
	c.ownerReconnected = false
	if need.None() {
		c.wakeLocked()
	}
	c.mu.Unlock()

	q.Epoch = v.Number
	q.Stamp = c.coord.store.Clock.NowFromReading(c.local.Began)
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
		c.tally.markSilentOwnersSlow(targets)
	}
	mayNeedHint := out.Verdict == replica.Done && c.tally.Acked() < len(targets) && !q.Repair
	if mayNeedHint && !f.Level.NeedsMajority(len(targets)) {
		c.throttleLocked(ctx, deadline)
	}
	// Clear this after the last wait, so that no late answer leaks into the pooled call's next write.
	c.ownersHold = replica.Record{}
	c.mu.Unlock()
	if mayNeedHint {
		c.hint.Key = append(c.hint.Key[:0], q.Key...)
		c.hint.Record = q.Record
		c.hint.Value = c.value.copyOf(q.Record.Value)
	}
	return out
}

// fanOut sends the write to every target, this node last. Each target leads to one call of noteAnswer.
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
			c.sendToHintHolder(v, i, *q, deadline)
		case t.Local():
			c.self = i
		case !t.Near:
			relayed |= c.multicastToDataCentre(i, relayed, op, q.Record.Value, deadline)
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
	case unsent != 0 && !need.Possible(unsent, len(c.targets)):
		// The write cannot succeed, and storing it locally would only make its outcome unknown.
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

// multicastToDataCentre sends the write in one message to target i and to all later targets with the same route to a
// remote data centre, except those in skip. It returns a bit mask of the targets that it asked.
func (c *writeCall) multicastToDataCentre(i int, skip uint64, op replica.Op, value []byte, deadline time.Time) (asked uint64) {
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
	c.coord.cluster.Multicast(to, op, slices.Concat(c.head, value), deadline, func(n int, reply []byte, err error) {
		c.Complete(tags[n], reply, err)
	})
	return asked
}

// sendToHintHolder sends the write to the node that keeps sloppy-quorum hints for target i, which is down.
func (c *writeCall) sendToHintHolder(v *cluster.View, i int, q replica.Request, deadline time.Time) {
	n := c.targets[i].StandIn
	owners := []uint64{c.targets[i].UID}
	if n.Local() {
		c.coord.hints.StoreSloppyHint(v.Number, replica.KeyRecord{Key: q.Key, Record: q.Record}, owners, func(s replica.Status) {
			c.noteAnswer(i, c.coord.newWriteReply(s, vclock.Dot{}, 0))
		})
		return
	}
	q.To = n.UID
	hint := replica.HintRequest{Request: q, Targets: owners, Counted: true}
	if err := n.Peer.Call(replica.OpHint, deadline, hint.AppendHead(nil), q.Record.Value, c, uint64(i)); err != nil {
		c.noteAnswer(i, writeReply{err: errs.FromSend(err)})
	}
}

// Complete handles the answer of another node. It must not block.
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

// mergeOwnerRecord merges the record that an owner returned for a causal write into c.ownersHold.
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

// onLocalWriteDone handles this node's answer.
func (c *writeCall) onLocalWriteDone(logErr error) {
	c.local.Records[0] = replica.KeyRecord{}
	a := c.coord.newWriteReply(c.local.Answers[0].Status, c.local.Answers[0].Dot, c.coord.store.Place().Number)
	if logErr != nil {
		a.err = logErr // The WAL's error is more specific than the status.
	}
	c.noteAnswer(c.self, a)
}

// noteAnswer counts the answer of target i, and drops the reference that its request held.
func (c *writeCall) noteAnswer(i int, a writeReply) {
	c.mu.Lock()
	c.tally.noteAnswer(i, a)
	if c.inBacklog {
		c.updateBacklogLocked(a)
	} else if c.waiting {
		c.wakeOrShortenDeadlineLocked()
	}
	c.mu.Unlock()
	c.release()
}

// wakeOrShortenDeadlineLocked wakes the coordinator if it has all the answers that it needs. If further answers are useful
// but not required, it shortens the deadline, since their owners may hang.
func (c *writeCall) wakeOrShortenDeadlineLocked() {
	t := &c.tally
	decided := t.isDecided(c.targets)
	if !decided && !t.preempted {
		return
	}
	// If a Paxos ballot has preempted the write, still wait until enough owners have stored it. The coordinator
	// next reads the key to learn the write's outcome, and that read should find it.
	mayGoOn := decided || t.need.Met(t.stored)
	if mayGoOn && !t.shouldAwaitMoreAnswers(c.targets) {
		c.wakeLocked()
		return
	}
	c.deadline = run.Earlier(c.deadline, run.Now().Add(hedgeDelay(c.targets)))
}

// release drops one reference. The last release stores hints for the owners that missed the write.
func (c *writeCall) release() {
	if c.refs.Add(-1) != 0 {
		return
	}
	if c.hint.Found() {
		c.coord.hints.StoreHint(c.hint, c.tally.ownersNeedingHint(c.targets))
		c.hint.Dot = vclock.Dot{}
		c.hint.Value = nil
	}
	c.value.release()
	c.localContested = false
	c.coord.writes.Put(c)
}

const (
	// maxBacklogWrites is the size of the replication backlog above which writers are throttled.
	maxBacklogWrites = 512
	// maxThrottleDelay limits how long one write is throttled.
	maxThrottleDelay = 100 * time.Millisecond
)

// A replicationBacklog counts the acknowledged writes that a majority of their owners in this data centre has yet
// to answer. Without throttling, writers at One would fill the queues to the other owners, and the overflow would
// become hints.
type replicationBacklog struct {
	writes atomic.Int32
	// stuck suspends throttling after a wait has timed out, until some write leaves the backlog successfully.
	stuck atomic.Bool
}

// awaitsLocalMajorityLocked reports whether the write lacks a majority in this data centre while answers are still
// pending.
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

// throttleLocked adds an acknowledged write to the backlog if it lacks a local majority. If the backlog is too
// long, it releases mu and waits for that majority.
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
		// Throttling must not push a successful write past its deadline.
		return
	}
	c.waiting = true
	c.deadline = now.Add(maxThrottleDelay)
	c.mu.Unlock()
	c.awaitAndLock(ctx.Done())
	if c.inBacklog && ctx.Err() == nil {
		c.coord.backlog.stuck.Store(true)
	}
}

// updateBacklogLocked handles a late answer, and removes the write from the backlog once it no longer awaits a
// local majority.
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

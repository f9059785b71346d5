package coord

import (
	"cmp"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/vclock"
)

// A batch takes no further calls once it has lasted batchTime, or they have written batchBytes.
const batchTime, batchBytes = firstLease / 4, 4 << 20

// A batch is one ballot that is promised, and the calls that share it.
type batch struct {
	ballot
	low, leads bool // its ballot is as low as may be, or ahead of the time
	reads      bool // none of its calls can write
	found      paxos.Found
	began      time.Time // when it was promised, by run.Now
	now        time.Time // by which its calls judge expiry

	// The calls were all waiting before the prepare was sent, so found has whatever had ended before any
	// of them began. calls[:next] have had their turn.
	calls []*strongCall
	next  int

	draft   paxos.Draft
	last    *vclock.Set // the batch's last write, as its author has it
	bytes   int
	expire  bool
	replace *vclock.Set

	// insists says that the batch goes on although a call leaves whose write it has. That call then ends as
	// unknown. Otherwise the batch is void, and the call is not applied. A batch insists after one that was
	// void, or a queue whose oldest calls keep running out of time would never send anything.
	insists bool
	// void says that the batch must not be sent, and sent that it has been. The lock of the queues guards them.
	void, sent bool
}

// advance does the next step of the queue's work. The call has the turn.
func (c *strongCall) advance() error {
	if err := c.fault; err != nil {
		c.fault = nil
		return c.own(err)
	}
	q := c.queue
	b := q.batch
	if b == nil {
		return c.runPhase(&batch{}, (*phase).beginBatch)
	}
	c.queues.Lock()
	next := b.nextLocked()
	if next != nil && next != c {
		q.handOverLocked(next)
	}
	c.queues.Unlock()
	switch next {
	case nil:
		return c.runPhase(b, (*phase).endBatch)
	case c:
		return c.decideIn(b)
	}
	return nil
}

// beginBatch has a ballot promised for the calls of the next batch.
func (p *phase) beginBatch(b *batch) error {
	q := p.queue
	if err := p.backOff(); err != nil {
		return err
	}
	b.calls = p.nextBatch()
	if len(b.calls) == 0 { // all have left
		return nil
	}
	p.chooseBallot(b)
	err := p.getPromises(b)
	if err == errOutbid {
		p.noteOutbid(b)
		return nil
	}
	if err != nil {
		return err
	}
	if b.low && !b.found.Chosen {
		p.findLowWrites(p.ctx, &b.ballot, &b.found, p.deadline)
	}
	b.insists = q.voided
	b.began, b.now = run.Now(), p.cluster.AgreedTime()
	if err := p.cluster.CheckTime(); err != nil { // The clocks may have lost their majority during the prepare.
		p.release(&b.ballot)
		return p.failure.Because(err)
	}
	b.calls = b.calls[:min(len(b.calls), max(b.found.Room(), 1))]
	// Another proposer's call may have begun by a slower clock, and its stamps be as far behind.
	b.draft = paxos.NewDraft(b.found, p.store.Self.Actor, p.store.Clock.In(-p.life.MaxRequest-2*p.life.MaxClockOffset))
	p.queues.Lock()
	q.batch = b
	p.queues.Unlock()
	return nil
}

// nextBatch gives the oldest call of the queue, and those that can share a ballot with it.
func (p *phase) nextBatch() (calls []*strongCall) {
	p.queues.Lock()
	defer p.queues.Unlock()
	for _, c := range p.queue.calls {
		first := p.queue.calls[0]
		if (c.settles == nil) != (first.settles == nil) {
			continue
		}
		// A call with a longer lease has a slow function, which would keep the others waiting.
		slow := c != first && c.lease != firstLease
		if slow || len(calls) == paxos.MaxBatch {
			break
		}
		c.batched = len(p.queue.calls) > 1
		calls = append(calls, c)
	}
	return calls
}

// nextLocked gives the call that is to decide next, or nil if the batch is to end.
func (b *batch) nextLocked() *strongCall {
	for ; b.next < len(b.calls) && !b.void; b.next++ {
		c := b.calls[b.next]
		full := b.next > 0 && (b.bytes > batchBytes || run.Since(b.began) > batchTime)
		if c.queue != nil && (!full || c.proposal.InDoubt()) {
			return c
		}
	}
	return nil
}

// decideIn makes the call's decision a part of the batch.
func (c *strongCall) decideIn(b *batch) error {
	b.next++
	b.draft.Next(len(b.calls) - b.next)
	d, err := c.resolve(b)
	switch {
	case err != nil:
		return err
	case c.ctx.Err() != nil || run.Since(c.deadline) > 0:
		return c.failure.Because(cmp.Or(run.Ended(c.ctx), errs.Timeout))
	case c.queue == nil: // Its function was slow, and the others have gone on.
		return nil
	}
	c.decided = b
	c.out.held = b.draft.Set
	c.out.horizon = b.found.Horizon
	c.out.answer = d.answer
	// An earlier call was shown the delete of an expired value, under the ballot's own stamp. A write would be
	// sent in its place with the same version, which that caller could then name without having seen the write.
	displacesExpiry := b.expire && d.write != nil && defences.SentExpiry
	switch {
	case d.postpone, displacesExpiry:
		c.out.postponed = true
	case d.write != nil:
		c.out.wrote = b.write(*d.write)
	case d.renew != nil:
		b.write(*d.renew)
	case d.expire && b.draft.Wrote():
		c.out.held = *b.write(deletion)
	case d.expire:
		b.expire, c.out.held = true, b.found.Expire()
	case d.replace != nil:
		b.replace = d.replace
		b.draft.Set = *d.replace
	}
	return nil
}

func (b *batch) write(v paxos.Value) *vclock.Set {
	set := b.draft.Write(v)
	b.last, b.bytes = &set, b.bytes+len(v.Value)
	return b.last
}

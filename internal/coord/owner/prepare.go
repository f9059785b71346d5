package owner

import (
	"context"
	"sync"
	"time"
	"unsafe"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// The odd nanoseconds keep these timers apart from others: a simulation cannot order two of one instant.
const (
	// leaseCheckInterval is how late a lease may end.
	leaseCheckInterval = 20*time.Millisecond + 23*time.Nanosecond
	// maxLeaseWait is how long a write waits for a ballot that holds its key.
	maxLeaseWait = 100*time.Millisecond + 31*time.Nanosecond
	// promiseSweepInterval is how long obsolete promises are kept.
	promiseSweepInterval = 500*time.Millisecond + 29*time.Nanosecond
)

// An Answer takes the outcome of a prepare: the copy with OK, and the promise that stands against it
// with Superseded. The copy's value is valid until it returns. It must not block.
type Answer func(status replica.Status, c store.LocalRecord, higher uint64)

// Start begins the upkeep of promises, which costs nothing while there are none.
func (o *Owner) Start() {
	ballots := &o.store.Ballots
	o.life.Go(func() {
		o.repeatWhileNeeded(o.leaseAwaited, leaseCheckInterval, ballots.Waiting, func() { ballots.EndLeases(run.Now()) })
	})
	o.life.Go(func() {
		o.repeatWhileNeeded(o.promiseMade, promiseSweepInterval, func() bool { return ballots.Size() > 0 }, ballots.Sweep)
	})
}

// repeatWhileNeeded does work at intervals, from each signal on for as long as it is needed.
func (o *Owner) repeatWhileNeeded(signal run.Signal, interval time.Duration, needed func() bool, work func()) {
	for !o.life.Stopped() {
		_, _ = run.Wait(o.life.Context(), run.Forever, signal)
		for needed() && o.life.Pause(interval+o.store.Self.Jitter()) {
			work()
		}
	}
}

func (o *Owner) servePrepare(r cluster.Request) {
	q, p, err := paxos.DecodePrepare(r.Body)
	if r.AdmitKey(err, &q) == nil || !o.admitRead(r) {
		return
	}
	o.Counts.Reads.Add(1)
	remote := o.newPendingPrepare(q.Epoch, p, r.Deadline)
	remote.request = r
	remote.request.Body = nil
	remote.begin()
}

// replyToPrepare is the Answer for the prepare of another node.
func (o *Owner) replyToPrepare(r cluster.Request, status replica.Status, c store.LocalRecord, higher uint64) {
	var head [128]byte
	if status != replica.OK {
		refusal := o.store.Head(status)
		refusal.Dot = paxos.Dot(higher)
		r.Reply(refusal.AppendHead(head[:0]), nil)
		return
	}
	reply := o.newReadReply(r, c, &replica.Request{Firm: true})
	if !r.TryReply(reply.AppendReadHead(head[:0]), c.Value) {
		r.Answer(replica.Overloaded)
	}
}

// A pendingPrepare is a prepare on its way through this owner. It is used again once it has been answered.
type pendingPrepare struct {
	paxos.Prepare
	owner    *Owner
	epoch    uint64 // the proposer's
	deadline time.Time
	// The outcome goes to local if this node is the proposer, and otherwise is the reply to request.
	local   Answer
	request cluster.Request
}

var pendingPreparePool = sync.Pool{New: func() any { return new(pendingPrepare) }}

func (o *Owner) newPendingPrepare(epoch uint64, prepare paxos.Prepare, deadline time.Time) *pendingPrepare {
	p := pendingPreparePool.Get().(*pendingPrepare)
	if p.Decided == nil {
		p.Decided = p.handleDecision
	}
	prepare.Decided = p.Decided
	p.Prepare = prepare
	p.owner = o
	p.epoch = epoch
	p.deadline = deadline
	return p
}

// answer tells the outcome, as to an Answer. Afterwards p must not be used.
func (p *pendingPrepare) answer(status replica.Status, c store.LocalRecord, higher uint64) {
	if p.local != nil {
		p.local(status, c, higher)
	} else {
		p.owner.replyToPrepare(p.request, status, c, higher)
	}
	*p = pendingPrepare{Prepare: paxos.Prepare{Decided: p.Decided}}
	pendingPreparePool.Put(p)
}

// Prepare promises a ballot when it has its turn, and then reads the key. It never blocks.
func (o *Owner) Prepare(epoch uint64, prepare paxos.Prepare, deadline time.Time, answer Answer) {
	p := o.newPendingPrepare(epoch, prepare, deadline)
	p.local = answer
	p.begin()
}

// begin refuses the prepare, or asks the acceptor as soon as a later start would take the ballot for promised.
func (p *pendingPrepare) begin() {
	o := p.owner
	ballots := &p.owner.store.Ballots
	status, higher := ballots.Admit(p.epoch, p.Token, p.Ballot)
	switch {
	case status != replica.OK:
		p.answer(status, store.LocalRecord{}, higher)
	case o.store.Clock.Observe(p.Ballot) != nil:
		p.answer(replica.ClockSkew, store.LocalRecord{}, 0)
	case ballots.Reserved(p.Ballot):
		p.submitToAcceptor()
	default:
		started := o.life.Workers.RunWaiting(len(p.Key), func() {
			if err := ballots.Reserve(o.life.Context(), p.Ballot, p.deadline); err != nil {
				p.answer(errs.Status(err), store.LocalRecord{}, 0)
				return
			}
			p.submitToAcceptor()
		})
		if !started {
			p.answer(replica.Overloaded, store.LocalRecord{}, 0)
		}
	}
}

// submitToAcceptor hands the prepare to the acceptor, which calls decided.
func (p *pendingPrepare) submitToAcceptor() {
	o := p.owner
	asked := p.Prepare // p may have been answered when the acceptor returns.
	o.store.Ballots.Prepare(run.Now(), &p.Prepare)
	if o.released.has(&asked) {
		o.store.Ballots.Release(run.Now(), &asked)
	}
	o.promiseMade.Set()
	if o.store.Ballots.Waiting() {
		o.leaseAwaited.Set()
	}
}

// handleDecision reads the key if the ballot is promised.
func (p *pendingPrepare) handleDecision(status replica.Status, higher uint64) {
	s := p.owner.store
	if status == replica.OK { // a move that begins from now on finds the promise
		status, higher = s.Ballots.Admit(p.epoch, p.Token, p.Ballot)
	}
	if status != replica.OK {
		p.refuse(status, higher)
		return
	}
	key := unsafe.Slice(unsafe.StringData(p.Key), len(p.Key)) // reads do not change it
	if s.Peek(key, p.answerWithRecord) {
		return
	}
	started := s.Go(func() {
		c, err := s.ReadForCall(key, p.deadline)
		if err != nil {
			p.refuse(errs.Status(err), 0)
			return
		}
		p.answerWithRecord(c)
	})
	if !started {
		p.refuse(replica.Overloaded, 0)
	}
}

// answerWithRecord answers a prepare that is promised. Its ballot is of no use unless it is above the record.
func (p *pendingPrepare) answerWithRecord(c store.LocalRecord) {
	if c.Dot.Stamp >= p.Ballot {
		p.refuse(replica.Superseded, c.Dot.Stamp)
		return
	}
	if c.Causal || c.Deadline > 0 {
		takesWatermark := p.local != nil || p.request.TakesWatermarks
		p.FindsExpired = takesWatermark && p.owner.raiseWatermarkIfExpired(&c.Record)
	}
	if c.MayHaveExpired && !p.FindsExpired { // The proposer asks the other owners, or tries again.
		p.refuse(replica.Behind, 0)
		return
	}
	c.MayHaveExpired = false
	c.Doubts = paxos.Doubts{Contested: !p.owner.store.Ballots.NoteShown(&p.Prepare, &c.Record, c.Horizon.Stamp)}
	p.answer(replica.OK, c, 0)
}

func (p *pendingPrepare) refuse(status replica.Status, higher uint64) {
	p.owner.store.Ballots.Release(run.Now(), &p.Prepare)
	p.answer(status, store.LocalRecord{}, higher)
}

// AwaitFree waits briefly while a ballot holds a key, which a write would otherwise overtake.
func (o *Owner) AwaitFree(ctx context.Context, key []byte, deadline time.Time) {
	o.awaitLeaseEnd(ctx, o.store.Ballots.Leased(lsm.Token(key), key, run.Now), maxLeaseWait, deadline)
}

// AwaitLease is AwaitFree for as long as the lease lasts.
func (o *Owner) AwaitLease(ctx context.Context, key []byte, deadline time.Time) {
	o.awaitLeaseEnd(ctx, o.store.Ballots.Leased(lsm.Token(key), key, run.Now), paxos.MaxLease, deadline)
}

// awaitLeaseEnd waits until free is closed, unless that is nil. The write goes on whether or not the lease has ended.
func (o *Owner) awaitLeaseEnd(ctx context.Context, leaseEnded <-chan struct{}, maxWait time.Duration, deadline time.Time) {
	if leaseEnded == nil {
		return
	}
	o.leaseAwaited.Set()
	_, _ = run.Wait(ctx, run.Earlier(deadline, run.Now().Add(maxWait)), leaseEnded)
}

// voteAfterReread is the vote for a record under a ballot that has gone into the log by a reread.
func (o *Owner) voteAfterReread(sent replica.KeyRecord) error {
	c, err := o.store.Read(sent.Key)
	if err == nil && (c.Any() || c.Dot != sent.Dot) {
		return errs.Superseded
	}
	return err
}

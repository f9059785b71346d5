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
	// endLeasesEvery is how late a lease may end.
	endLeasesEvery = 20*time.Millisecond + 23*time.Nanosecond
	// longestYield is how long a write waits for a ballot that holds its key.
	longestYield = 100*time.Millisecond + 31*time.Nanosecond
	// sweepEvery is how long obsolete promises are kept.
	sweepEvery = 500*time.Millisecond + 29*time.Nanosecond
)

// An Answer takes the outcome of a prepare: the copy with OK, and the promise that stands against it
// with Superseded. The copy's value is valid until it returns. It must not block.
type Answer func(status replica.Status, c store.LocalRecord, higher uint64)

// Start begins the upkeep of promises, which costs nothing while there are none.
func (o *Owner) Start() {
	ballots := &o.store.Ballots
	o.life.Go(func() {
		o.whileNeeded(o.waited, endLeasesEvery, ballots.Waiting, func() { ballots.EndLeases(run.Now()) })
	})
	o.life.Go(func() {
		o.whileNeeded(o.promised, sweepEvery, func() bool { return ballots.Size() > 0 }, ballots.Sweep)
	})
}

// whileNeeded does work at intervals, from each signal on for as long as it is needed.
func (o *Owner) whileNeeded(signal run.Signal, every time.Duration, needed func() bool, work func()) {
	for !o.life.Stopped() {
		_, _ = run.Wait(o.life.Context(), run.Forever, signal)
		for needed() && o.life.Pause(every+o.store.Self.Jitter()) {
			work()
		}
	}
}

func (o *Owner) servePrepare(r cluster.Request) {
	q, p, err := paxos.DecodePrepare(r.Body)
	if r.AdmitKey(err, &q) == nil || !o.readable(r) {
		return
	}
	o.Counts.Reads.Add(1)
	remote := o.newPreparing(q.Epoch, p, r.Deadline)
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
	reply := o.readReply(r, c, &replica.Request{Firm: true})
	if !r.TryReply(reply.AppendReadHead(head[:0]), c.Value) {
		r.Answer(replica.Overloaded)
	}
}

// A preparing is a prepare on its way through this owner. It is used again once it has been answered.
type preparing struct {
	paxos.Prepare
	owner    *Owner
	epoch    uint64 // the proposer's
	deadline time.Time
	// The outcome goes to local if this node is the proposer, and otherwise is the reply to request.
	local   Answer
	request cluster.Request
}

var preparings = sync.Pool{New: func() any { return new(preparing) }}

func (o *Owner) newPreparing(epoch uint64, prepare paxos.Prepare, deadline time.Time) *preparing {
	p := preparings.Get().(*preparing)
	if p.Decided == nil {
		p.Decided = p.decided
	}
	prepare.Decided = p.Decided
	p.Prepare = prepare
	p.owner = o
	p.epoch = epoch
	p.deadline = deadline
	return p
}

// answer tells the outcome, as to an Answer. Afterwards p must not be used.
func (p *preparing) answer(status replica.Status, c store.LocalRecord, higher uint64) {
	if p.local != nil {
		p.local(status, c, higher)
	} else {
		p.owner.replyToPrepare(p.request, status, c, higher)
	}
	*p = preparing{Prepare: paxos.Prepare{Decided: p.Decided}}
	preparings.Put(p)
}

// Prepare promises a ballot when it has its turn, and then reads the key. It never blocks.
func (o *Owner) Prepare(epoch uint64, prepare paxos.Prepare, deadline time.Time, answer Answer) {
	p := o.newPreparing(epoch, prepare, deadline)
	p.local = answer
	p.begin()
}

// begin refuses the prepare, or asks the acceptor as soon as a later start would take the ballot for promised.
func (p *preparing) begin() {
	o := p.owner
	ballots := &p.owner.store.Ballots
	status, higher := ballots.Admit(p.epoch, p.Token, p.Ballot)
	switch {
	case status != replica.OK:
		p.answer(status, store.LocalRecord{}, higher)
	case o.store.Clock.Observe(p.Ballot) != nil:
		p.answer(replica.ClockSkew, store.LocalRecord{}, 0)
	case ballots.Reserved(p.Ballot):
		p.ask()
	default:
		started := o.life.Workers.RunWaiting(len(p.Key), func() {
			if err := ballots.Reserve(o.life.Context(), p.Ballot, p.deadline); err != nil {
				p.answer(errs.Status(err), store.LocalRecord{}, 0)
				return
			}
			p.ask()
		})
		if !started {
			p.answer(replica.Overloaded, store.LocalRecord{}, 0)
		}
	}
}

// ask hands the prepare to the acceptor, which calls decided.
func (p *preparing) ask() {
	o := p.owner
	asked := p.Prepare // p may have been answered when the acceptor returns.
	o.store.Ballots.Prepare(run.Now(), &p.Prepare)
	if o.released.has(&asked) {
		o.store.Ballots.Release(run.Now(), &asked)
	}
	o.promised.Set()
	if o.store.Ballots.Waiting() {
		o.waited.Set()
	}
}

// decided reads the key if the ballot is promised.
func (p *preparing) decided(status replica.Status, higher uint64) {
	s := p.owner.store
	if status == replica.OK { // a move that begins from now on finds the promise
		status, higher = s.Ballots.Admit(p.epoch, p.Token, p.Ballot)
	}
	if status != replica.OK {
		p.refuse(status, higher)
		return
	}
	key := unsafe.Slice(unsafe.StringData(p.Key), len(p.Key)) // reads do not change it
	if s.Peek(key, p.show) {
		return
	}
	started := s.Go(func() {
		c, err := s.ReadForCall(key, p.deadline)
		if err != nil {
			p.refuse(errs.Status(err), 0)
			return
		}
		p.show(c)
	})
	if !started {
		p.refuse(replica.Overloaded, 0)
	}
}

// show answers a prepare that is promised. Its ballot is of no use unless it is above the record.
func (p *preparing) show(c store.LocalRecord) {
	if c.Dot.Stamp >= p.Ballot {
		p.refuse(replica.Superseded, c.Dot.Stamp)
		return
	}
	if c.Causal || c.Deadline > 0 {
		takesWatermark := p.local != nil || p.request.TakesWatermarks
		p.FindsExpired = takesWatermark && p.owner.coverIfExpired(&c.Record)
	}
	if c.MayHaveExpired && !p.FindsExpired { // The proposer asks the other owners, or tries again.
		p.refuse(replica.Behind, 0)
		return
	}
	c.MayHaveExpired = false
	c.Doubts = paxos.Doubts{Contested: !p.owner.store.Ballots.NoteShown(&p.Prepare, &c.Record, c.Horizon.Stamp)}
	p.answer(replica.OK, c, 0)
}

func (p *preparing) refuse(status replica.Status, higher uint64) {
	p.owner.store.Ballots.Release(run.Now(), &p.Prepare)
	p.answer(status, store.LocalRecord{}, higher)
}

// AwaitFree waits briefly while a ballot holds a key, which a write would otherwise overtake.
func (o *Owner) AwaitFree(ctx context.Context, key []byte, deadline time.Time) {
	o.awaitFree(ctx, o.store.Ballots.Leased(lsm.Token(key), key, run.Now), longestYield, deadline)
}

// AwaitLease is AwaitFree for as long as the lease lasts.
func (o *Owner) AwaitLease(ctx context.Context, key []byte, deadline time.Time) {
	o.awaitFree(ctx, o.store.Ballots.Leased(lsm.Token(key), key, run.Now), paxos.MaxLease, deadline)
}

// awaitFree waits until free is closed, unless that is nil. The write goes on whether or not the lease has ended.
func (o *Owner) awaitFree(ctx context.Context, free <-chan struct{}, longest time.Duration, deadline time.Time) {
	if free == nil {
		return
	}
	o.waited.Set()
	_, _ = run.Wait(ctx, run.Earlier(deadline, run.Now().Add(longest)), free)
}

// voteByCopy is the vote for a record under a ballot that has gone into the log by a reread.
func (o *Owner) voteByCopy(sent replica.KeyRecord) error {
	c, err := o.store.Read(sent.Key)
	if err == nil && (c.Any() || c.Dot != sent.Dot) {
		return errs.Superseded
	}
	return err
}

package owner

import (
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// digestThresholdBytes is the size of a value that is worth a digest.
const digestThresholdBytes = 512

// replyRetryInterval is how often an answer is offered to a full queue.
const replyRetryInterval = time.Millisecond

// admitRead reports whether an admitted read may be served now. If not it has dealt with it.
func (o *Owner) admitRead(r cluster.Request) bool {
	acceptsStranded := r.Op == replica.OpReadStranded || r.Op == replica.OpScanStranded
	switch {
	case r.Op == paxos.OpPrepare && !o.cluster.Trusted(): // An older copy does not know its promises.
		r.Answer(replica.NotReady)
	case !r.SenderMayRead() && !(acceptsStranded && o.cluster.IsStrandedWithoutMajority()):
		r.Answer(replica.NotReady)
	case o.store.JoinFence.Raised():
		r.RetryAfter(o.store.JoinFence.Await)
	default:
		return true
	}
	return false
}

// serveRead answers at once if memory knows the key and the connection has room, else from a worker.
func (o *Owner) serveRead(r cluster.Request) {
	q, err := replica.DecodeRead(r.Body)
	if r.AdmitKey(err, &q) == nil || !o.admitRead(r) {
		return
	}
	o.Counts.Reads.Add(1)
	answered := false
	o.store.Peek(q.Key, func(c store.LocalRecord) {
		var head [128]byte
		p := o.newReadReply(r, c, &q)
		answered = r.TryReply(p.AppendReadHead(head[:0]), p.Record.Value)
	})
	if !answered {
		r.ReadLater(o.serveReadFromDisk)
	}
}

func (o *Owner) serveReadFromDisk(r cluster.Request) {
	q, _ := replica.DecodeRead(r.Body) // serveRead has checked it
	if o.cluster.Expired(r.Deadline) {
		r.Answer(replica.Overloaded)
		return
	}
	var claim room.Claim
	claim.Begin(o.life.Context(), o.replyBudget)
	defer claim.Release()
	for {
		var p replica.Reply
		err := o.store.VisitForCall(q.Key, r.Deadline, func(c store.LocalRecord) {
			p = o.newReadReply(r, c, &q)
			p.Record.Value = store.CloneValue(p.Record.Value) // Of a digest that is next to nothing.
		})
		if err != nil {
			r.Answer(errs.Status(err))
			return
		}
		size := len(p.Record.Value)
		if claim.Take(size) {
			var head [128]byte
			o.replyWithRetry(r, p.AppendReadHead(head[:0]), p.Record.Value)
			return
		}
		if claim.Wait(o.life.Context(), r.Deadline, size) != nil {
			r.Answer(replica.Overloaded)
			return
		}
	}
}

// replyWithRetry replies when the connection has room. A plain reply would close one whose queue is full.
func (o *Owner) replyWithRetry(r cluster.Request, head, body []byte) {
	for !r.TryReply(head, body) {
		if run.Now().After(r.Deadline) || !o.life.Pause(replyRetryInterval) {
			r.Answer(replica.Overloaded)
			return
		}
	}
}

// newReadReply has the record or, if there is none, the horizon behind which
// that is as good as a delete (rule: covered). A causal record comes with the horizon too, for sessions.
// During a move every record does: new owners need no write-back of what lies behind it.
func (o *Owner) newReadReply(r cluster.Request, c store.LocalRecord, q *replica.Request) replica.Reply {
	p := o.store.HeadAt(r.Arrived, replica.OK)
	p.Record = c.Record
	if !c.Found() || c.Causal || o.store.Place().Move != nil {
		p.Dot = c.Horizon
	}
	p.Open = c.IsContestedFor(q)
	large := len(c.Value) > digestThresholdBytes || (worst.Digests && len(c.Value) > 0)
	if q.Digest && large {
		p.Record = digestFor(r, c.Record)
		o.Counts.Digests.Add(1)
	}
	return p
}

// digestFor gives the cheapest digest that the sender of a read can compare.
func digestFor(r cluster.Request, rec replica.Record) replica.Record {
	if r.TakesSkeletons {
		return rec.AsSkeletonDigest()
	}
	return rec.AsDigest()
}

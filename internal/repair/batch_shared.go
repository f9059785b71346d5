package repair

import (
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// passOnWithin is how long the other owners of a shared batch may hold up its answer.
const passOnWithin = 2 * time.Second

// serveSharedBatch stores hints from another data centre, and passes their shares on. It answers for all these
// owners, with the least credit that one of them gives.
func (r *Repair) serveSharedBatch(q cluster.Request) {
	b, err := replica.DecodeSharedBatch(q.Body)
	v := q.Admit(err, b.To, b.Epoch, b.Stamp)
	if v == nil {
		return
	}
	replies := make([]replica.BatchReply, 1+len(b.Shares))
	var answered atomic.Int32
	note := func(i int, p replica.BatchReply) {
		replies[i] = p
		n := answered.Add(1)
		if int(n) == len(replies) {
			q.Reply(joinReplies(replies).Append(nil), nil)
		}
	}
	taken := r.takeBatch(q, &b.Batch, func(p replica.BatchReply) { note(0, p) })
	if !taken {
		return
	}
	deadline := run.Now().Add(min(passOnWithin, q.Deadline.Sub(run.Now())/2))
	for i, s := range b.Shares {
		r.passOn(v.Reach(s.To), s.Of(&b.Batch), deadline, func(p replica.BatchReply) { note(1+i, p) })
	}
}

// passOn sends a share to its owner, which is nil if it is down. The reply always has a status for each record.
func (r *Repair) passOn(to *cluster.Node, share replica.Batch, deadline time.Time, done func(replica.BatchReply)) {
	records := len(share.Records)
	answer := func(a cluster.Answer) {
		p, err := replica.DecodeBatchReply(a.Body, records)
		if a.Err != nil || err != nil {
			p = replica.BatchReply{Statuses: slices.Repeat([]replica.Status{replica.NotReady}, records)}
		}
		done(p)
	}
	if to == nil || to.Local() {
		answer(cluster.Answer{})
		return
	}
	err := r.cluster.SendBulk(to, replica.OpBatch, share.Append(nil), deadline, answer)
	if err != nil {
		answer(cluster.Answer{Err: err})
	}
}

// joinReplies adds the statuses and credits of the later replies to the first.
func joinReplies(all []replica.BatchReply) *replica.BatchReply {
	first := &all[0]
	for _, p := range all[1:] {
		first.Statuses = append(first.Statuses, p.Statuses...)
		if p.Credit.Bytes > 0 {
			first.Credit = replica.Credit{Bytes: min(first.Credit.Bytes, p.Credit.Bytes), After: max(first.Credit.After, p.Credit.After)}
		}
	}
	return first
}

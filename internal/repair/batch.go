package repair

import (
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/load/pace"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// serveRecordBatch stores a batch of hints or of records from an anti-entropy exchange. It replies once they are synced,
// and grants flow-control credit for the next batch.
func (r *Repair) serveRecordBatch(q cluster.Request) {
	b, err := replica.DecodeBatch(q.Body)
	v := q.Admit(err, b.To, b.Epoch, b.Stamp)
	if v == nil {
		return
	}
	r.storeBatch(q, &b, func(p replica.BatchReply) { q.Reply(p.Append(nil), nil) })
}

// storeBatch stores the request's batch and then calls done. If it returns false, it has rejected or rescheduled
// the request, and does not call done.
func (r *Repair) storeBatch(q cluster.Request, b *replica.Batch, done func(replica.BatchReply)) (accepted bool) {
	began := time.Now()
	w := &store.WriteBatch{Records: b.Records, Epoch: b.Epoch}
	job := pace.CatchUp
	if b.Exchanged {
		s := r.sessions.findAndKeepAlive(b.Session, 0, q.Deadline)
		if s == nil {
			q.ReplyWithStatus(replica.Stale)
			return false
		}
		// If the batch has records that every owner should already hold, this node must check its disk for lost
		// data. Do that on a worker, because the goroutine that reads the connection must not block.
		if !q.IsOnWorker() && slices.ContainsFunc(b.Records, s.mustExistOnAllOwners) {
			q.ServeOnWorker(r.serveRecordBatch)
			return false
		}
		s.reportLostRecords(b.Records)
		w.Source = replica.Exchanged
		w.Precondition = s.isGCHorizonUnchanged
		job = s.throttleCategory()
	} else {
		r.lastHint.Store(began.UnixNano())
		if b.Sloppy {
			w.Source = replica.SloppyHint
		}
		// Reject hints that cannot be synced before the deadline. If they were accepted, the sender would time out
		// and send them again, and the duplicate writes would keep a slow WAL from catching up.
		if began.Add(r.store.Throttle.RecentWALLatency()).After(q.Deadline) {
			q.ReplyWithStatus(replica.Overloaded)
			return false
		}
	}

	// The response needs two things, which may become known in either order: the result of the WAL write, and the
	// flow-control credit. reply is called once for each, and only the second call passes the response to done.
	var p replica.BatchReply
	var firstArrived atomic.Bool
	reply := func() {
		isSecond := firstArrived.Swap(true)
		if isSecond {
			done(p)
		}
	}
	w.Done = func(err error) {
		r.Counts.ServedRecords.Add(uint64(w.Stored))
		p.Reply = r.store.ReplyHeader(errs.ToStatus(err))
		for _, a := range w.Answers {
			p.Statuses = append(p.Statuses, a.Status)
		}
		reply()
	}
	verdict := r.store.ApplyWrite(w)
	if verdict != store.Handled {
		q.ReplyWithStatus(replica.NotReady)
		return false
	}
	if b.Exchanged {
		p.Credit = r.store.Throttle.GrantSenderCredit(job, len(q.Body), 0)
		// The flow-control credit tells the sender to pause. Extend the session so that it does not expire during
		// that pause.
		r.sessions.findAndKeepAlive(b.Session, p.Credit.After, q.Deadline)
	} else {
		p.Credit = r.store.Throttle.GrantSenderCredit(job, len(q.Body), time.Since(began))
		// The credit tells the sender to pause. Set the time of the last hint to the end of that pause, so that the
		// silence is not mistaken for the end of hinted handoff.
		r.lastHint.Store(began.Add(p.Credit.After).UnixNano())
	}
	reply()
	return true
}

// relayTimeout limits how long this node waits for the other owners to which it has relayed hints.
const relayTimeout = 2 * time.Second

// storeAndRelayHints handles a batch of hints from another data centre. It stores the hints, and relays those that
// other owners in this data centre also need. A single reply reports the results of all these owners.
func (r *Repair) storeAndRelayHints(q cluster.Request) {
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
			q.Reply(mergeBatchReplies(replies).Append(nil), nil)
		}
	}
	taken := r.storeBatch(q, &b.Batch, func(p replica.BatchReply) { note(0, p) })
	if !taken {
		return
	}
	deadline := time.Now().Add(min(relayTimeout, time.Until(q.Deadline)/2))
	for i, s := range b.Shares {
		r.relayHintsToOwner(v.LivePeer(s.To), s.Of(&b.Batch), deadline, func(p replica.BatchReply) { note(1+i, p) })
	}
}

// relayHintsToOwner passes a batch of hints on to another owner in this data centre. The argument "to" is nil if
// that owner is down. done receives a status for each record, even after a failure.
func (r *Repair) relayHintsToOwner(to *cluster.Node, batch replica.Batch, deadline time.Time, done func(replica.BatchReply)) {
	records := len(batch.Records)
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
	err := r.cluster.SendBulk(to, replica.OpBatch, batch.Append(nil), deadline, answer)
	if err != nil {
		answer(cluster.Answer{Err: err})
	}
}

// mergeBatchReplies combines the replies into the first one. It concatenates their statuses and keeps the strictest
// flow-control limits.
func mergeBatchReplies(all []replica.BatchReply) *replica.BatchReply {
	first := &all[0]
	for _, p := range all[1:] {
		first.Statuses = append(first.Statuses, p.Statuses...)
		if p.Credit.Bytes > 0 {
			first.Credit = replica.Credit{Bytes: min(first.Credit.Bytes, p.Credit.Bytes), After: max(first.Credit.After, p.Credit.After)}
		}
	}
	return first
}

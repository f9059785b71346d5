package repair

import (
	"slices"
	"sync/atomic"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// serveBatch stores a batch of exchanged records, or of hints for this node. It answers when
// they are synced, with the credit for the next batch.
func (r *Repair) serveBatch(q cluster.Request) {
	b, err := replica.DecodeBatch(q.Body)
	if q.Admit(err, b.To, b.Epoch, b.Stamp) != nil {
		r.takeBatch(q, &b, func(p replica.BatchReply) { q.Reply(p.Append(nil), nil) })
	}
}

// takeBatch stores the batch of a request, and then calls done. If it reports false it has dealt with the request instead.
func (r *Repair) takeBatch(q cluster.Request, b *replica.Batch, done func(replica.BatchReply)) bool {
	began := run.Now()
	w, job := &store.Write{Records: b.Records, Epoch: b.Epoch}, pace.CatchUp
	if !b.Exchanged {
		if r.lastHint.Store(began.UnixNano()); b.Counted {
			w.Source = replica.Counted
		}
		// Hints whose answer comes too late are sent again, and would keep a log behind that could catch up.
		if began.Add(r.store.Throttle.Delay()).After(q.Deadline) {
			q.Answer(replica.Overloaded)
			return false
		}
	} else if s := r.sessions.find(b.Session, 0); s != nil {
		if !q.Waited() && slices.ContainsFunc(b.Records, s.proven) { // reportMissing will read the disk
			q.Later(r.serveBatch)
			return false
		}
		s.reportMissing(b.Records)
		w.Source, w.Valid, job = replica.Exchanged, s.horizonUnmoved, s.job()
	} else {
		q.Answer(replica.Stale)
		return false
	}

	// The reply needs the log's answer and the credit. Whichever comes second sends it.
	var p replica.BatchReply
	var oneIsIn atomic.Bool
	reply := func() {
		if oneIsIn.Swap(true) {
			done(p)
		}
	}
	w.Done = func(err error) {
		r.Counts.ServedRecords.Add(uint64(w.Stored))
		p.Reply = r.store.Head(errs.Status(err))
		for _, a := range w.Answers {
			p.Statuses = append(p.Statuses, a.Status)
		}
		reply()
	}
	if r.store.Take(w) != store.Handled {
		q.Answer(replica.NotReady)
		return false
	}
	if b.Exchanged {
		p.Credit = r.store.Throttle.Credit(job, len(q.Body), 0)
		r.sessions.find(b.Session, p.Credit.After) // it must outlast the pause
	} else {
		p.Credit = r.store.Throttle.Credit(job, len(q.Body), run.Since(began))
	}
	reply()
	return true
}

package owner

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/room"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// An answer for many keys ends when it has maxLargeValueBytes in values above room.FreeBytes. Those are
// read as well one by one, and its coordinator may have no room for more.
const maxLargeValueBytes = 1 << 20

func (o *Owner) serveReadMany(r cluster.Request) {
	run.GrowStack()
	m := NewMemory()
	defer m.Free()
	q, err := replica.DecodeReadManyInto(m.Records, r.Body)
	m.Records = q.Records
	if r.Admit(err, q.To, q.Epoch, q.Stamp) == nil || !o.admitRead(r) {
		return
	}
	claim := o.replyBudget.Claim(o.life.Context())
	defer claim.Release()
	o.readMany(claim, &q, r.Deadline, func(a replica.ManyAnswer) { m.Message = a.Append(m.Message) })
	o.Counts.Batches.Add(1)
	o.Counts.Reads.Add(uint64(len(q.Records)))
	var head [64]byte
	p := o.store.Head(replica.OK)
	o.replyWithRetry(r, p.AppendHead(head[:0]), m.Message)
}

// ReadMany reads several keys, as far as they fit into one message and there is room for them.
// It may wait for the disk. The answers lie in m, and so do the values that it Shares.
func (o *Owner) ReadMany(m *Memory, q *replica.ManyRequest, deadline time.Time) replica.ManyReply {
	claim := o.replyBudget.Claim(o.life.Context())
	defer claim.Release()
	m.Answers = slices.Grow(m.Answers, len(q.Records))
	o.readMany(claim, q, deadline, func(a replica.ManyAnswer) {
		a.Record.Value = m.Clone(a.Record.Value)
		m.Answers = append(m.Answers, a)
	})
	return replica.ManyReply{Reply: o.store.Head(replica.OK), Answers: m.Answers}
}

// readMany calls answer for each key in turn. That must not block, and must not keep the value: see store.Peek.
func (o *Owner) readMany(claim *room.Claim, q *replica.ManyRequest, deadline time.Time, answer func(replica.ManyAnswer)) {
	place := o.store.Place()
	limits := batchReplyLimits{claim: claim}
	use := func(c store.LocalRecord) { answer(limits.admitRecord(&c)) }
	late := run.Now().After(deadline)
	for chunk := range slices.Chunk(q.Records, lsm.PrefetchTokens) {
		tokens := make([]uint64, 0, lsm.PrefetchTokens)
		for i := range chunk {
			tokens = append(tokens, lsm.Token(chunk[i].Key))
		}
		o.store.Prefetch(tokens...)
		for i, token := range tokens {
			status := place.Admit(q.Epoch, place.Ring.Partition(token))
			if status == replica.OK && (late || limits.isReached()) {
				status = replica.Overloaded
			}
			if status != replica.OK {
				answer(replica.ManyAnswer{Status: status})
				continue
			}
			inMemory := o.store.Peek(chunk[i].Key, use)
			if inMemory {
				continue
			}
			err := o.store.VisitForCall(chunk[i].Key, deadline, use)
			if err != nil {
				answer(replica.ManyAnswer{Status: errs.Status(err)})
			}
			late = run.Now().After(deadline)
		}
	}
}

// batchReplyLimits counts the values of one answer for many keys.
type batchReplyLimits struct {
	claim                  *room.Claim
	totalBytes, largeBytes int
	full                   bool // the claim has refused a value
}

func (l *batchReplyLimits) isReached() bool {
	return l.full || l.largeBytes >= maxLargeValueBytes || l.totalBytes > replica.ManyBytes
}

// admitRecord gives the answer for a copy, and counts its value.
func (l *batchReplyLimits) admitRecord(c *store.LocalRecord) replica.ManyAnswer {
	l.full = !l.claim.Take(len(c.Value))
	if l.full {
		return replica.ManyAnswer{Status: replica.Overloaded}
	}
	if c.MayBeContested() { // this reply cannot tell that, so the key is read alone
		return replica.ManyAnswer{Status: replica.Superseded}
	}
	l.totalBytes += len(c.Value)
	if len(c.Value) > room.FreeBytes {
		l.largeBytes += len(c.Value)
	}
	return replica.ManyAnswer{Record: c.Record}
}

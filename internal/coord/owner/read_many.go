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

// maxLargeValueBytes limits the total size of the large values (above room.FreeBytes) in one multi-key reply. Large
// values are read just as efficiently one at a time, and the coordinator may lack the memory for more.
const maxLargeValueBytes = 1 << 20

func (o *Owner) serveReadMany(r cluster.Request) {
	run.GrowStack()
	m := NewArena()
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
	p := o.store.ReplyHeader(replica.OK)
	o.replyWithRetry(r, p.AppendHead(head[:0]), m.Message)
}

// ReadMany reads as many keys of q as fit into one message and into the memory budget. It may block on the disk.
// The answers and small values (see FitsInArena) are stored in m.
func (o *Owner) ReadMany(m *Arena, q *replica.ManyRequest, deadline time.Time) replica.ManyReply {
	claim := o.replyBudget.Claim(o.life.Context())
	defer claim.Release()
	m.Answers = slices.Grow(m.Answers, len(q.Records))
	o.readMany(claim, q, deadline, func(a replica.ManyAnswer) {
		a.Record.Value = m.Clone(a.Record.Value)
		m.Answers = append(m.Answers, a)
	})
	return replica.ManyReply{Reply: o.store.ReplyHeader(replica.OK), Answers: m.Answers}
}

// readMany reads the keys of q in order, and passes each result to answer. The callback must not block, and must
// not use the value after it returns.
func (o *Owner) readMany(claim *room.Claim, q *replica.ManyRequest, deadline time.Time, answer func(replica.ManyAnswer)) {
	place := o.store.Place()
	limits := replySizeLimiter{claim: claim}
	use := func(c store.LocalRecord) { answer(limits.answerWithinLimits(&c)) }
	late := run.Now().After(deadline)
	for chunk := range slices.Chunk(q.Records, lsm.PrefetchTokens) {
		tokens := make([]uint64, 0, lsm.PrefetchTokens)
		for i := range chunk {
			tokens = append(tokens, lsm.Token(chunk[i].Key))
		}
		o.store.Prefetch(tokens...)
		for i, token := range tokens {
			status := place.Admit(q.Epoch, place.Ring.Partition(token))
			if status == replica.OK && (late || limits.isFull()) {
				status = replica.Overloaded
			}
			if status != replica.OK {
				answer(replica.ManyAnswer{Status: status})
				continue
			}
			inMemory := o.store.VisitInMemory(chunk[i].Key, use)
			if inMemory {
				continue
			}
			err := o.store.VisitWithDeadline(chunk[i].Key, deadline, use)
			if err != nil {
				answer(replica.ManyAnswer{Status: errs.ToStatus(err)})
			}
			late = run.Now().After(deadline)
		}
	}
}

// replySizeLimiter tracks the size of one multi-key reply against its limits.
type replySizeLimiter struct {
	claim                  *room.Claim
	totalBytes, largeBytes int
	// full is set once a value did not fit into the memory budget.
	full bool
}

func (l *replySizeLimiter) isFull() bool {
	return l.full || l.largeBytes >= maxLargeValueBytes || l.totalBytes > replica.ManyBytes
}

// answerWithinLimits returns the answer for the local record c, and counts its value towards the limits.
func (l *replySizeLimiter) answerWithinLimits(c *store.LocalRecord) replica.ManyAnswer {
	l.full = !l.claim.Take(len(c.Value))
	if l.full {
		return replica.ManyAnswer{Status: replica.Overloaded}
	}
	if c.MayBeChangedByPaxos() {
		// A Paxos round in progress may still undo this record, and only a single-key reply can say so. This status
		// makes the coordinator read the key again on its own.
		return replica.ManyAnswer{Status: replica.Superseded}
	}
	l.totalBytes += len(c.Value)
	if len(c.Value) > room.FreeBytes {
		l.largeBytes += len(c.Value)
	}
	return replica.ManyAnswer{Record: c.Record}
}

package owner

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/load/room"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
)

// OpReadManyDots is like replica.OpReadMany, but the reply includes values only for causal records. For all other
// records, the dots (write IDs) are enough to compare the owners' copies.
const OpReadManyDots replica.Op = 38

// maxLargeValueBytes limits the total size of the large values in one multi-key reply. A value is large if it
// exceeds the constant room.FreeBytes. Such values are read just as efficiently one at a time, and the coordinator
// may lack the memory for more.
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
	limits := replySizeLimiter{claim: claim, omitValues: r.Op == OpReadManyDots}
	o.readMany(&limits, &q, r.Deadline, func(status replica.Status, rec *replica.Record) {
		a := replica.ManyAnswer{Status: status}
		if status == replica.OK {
			a.Record = *rec
		}
		m.Message = a.Append(m.Message)
	})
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
	o.readMany(&replySizeLimiter{claim: claim}, q, deadline, func(status replica.Status, rec *replica.Record) {
		m.Answers = append(m.Answers, replica.ManyAnswer{})
		a := &m.Answers[len(m.Answers)-1]
		a.Status = status
		if status == replica.OK {
			a.Record = *rec
			a.Record.Value = m.Clone(rec.Value)
		}
	})
	return replica.ManyReply{Reply: o.store.ReplyHeader(replica.OK), Answers: m.Answers}
}

// readMany reads the keys of q in order, and calls the answer callback with each key's status and record. The
// callback must not block. The record is valid only if the status is OK, and only during the callback.
func (o *Owner) readMany(limits *replySizeLimiter, q *replica.ManyRequest, deadline time.Time, answer func(replica.Status, *replica.Record)) {
	place := o.store.Place()
	late := time.Now().After(deadline)
	admit := func(token uint64) replica.Status {
		status := place.Admit(q.Epoch, place.Ring.Partition(token))
		if status == replica.OK && (late || limits.isFull()) {
			return replica.Overloaded
		}
		return status
	}
	for chunk := range slices.Chunk(q.Records, lsm.PrefetchTokens) {
		tokens := make([]uint64, 0, lsm.PrefetchTokens)
		keys := make([][]byte, 0, lsm.PrefetchTokens)
		for i := range chunk {
			tokens = append(tokens, lsm.Token(chunk[i].Key))
			keys = append(keys, chunk[i].Key)
		}
		o.store.Prefetch(tokens...)
		for next := 0; next < len(keys); {
			if status := admit(tokens[next]); status != replica.OK {
				answer(status, nil)
				next++
				continue
			}
			inMemory := o.store.VisitManyInMemory(tokens[next:], keys[next:], func(i int, c *store.LocalRecord) bool {
				if admit(tokens[next+i]) != replica.OK {
					return false
				}
				answer(limits.admitRecord(c), &c.Record)
				return true
			})
			next += inMemory
			if next == len(keys) || admit(tokens[next]) != replica.OK {
				continue
			}
			err := o.store.VisitRecordWithDeadline(keys[next], deadline, func(c store.LocalRecord) {
				answer(limits.admitRecord(&c), &c.Record)
			})
			if err != nil {
				answer(errs.ToStatus(err), nil)
			}
			late = time.Now().After(deadline)
			next++
		}
	}
}

// replySizeLimiter tracks the size of one multi-key reply against its limits.
type replySizeLimiter struct {
	claim                  *room.Claim
	totalBytes, largeBytes int
	// full is set once a value did not fit into the memory budget.
	full bool
	// omitValues is set for an OpReadManyDots request, whose reply includes values only for causal records.
	omitValues bool
}

func (l *replySizeLimiter) isFull() bool {
	return l.full || l.largeBytes >= maxLargeValueBytes || l.totalBytes > replica.ManyBytes
}

// admitRecord returns the reply status for the local record c, and counts c's value towards the reply's size
// limits.
//
// If the reply omits the value, admitRecord clears c.Value but still counts its size. Replies with and without
// values thus reach the size limits at the same key.
func (l *replySizeLimiter) admitRecord(c *store.LocalRecord) replica.Status {
	mayBeChanged := c.MayBeChangedByPaxos()
	size := len(c.Value)
	if l.omitValues && !c.Causal {
		c.Value = nil
	}
	l.full = len(c.Value) > 0 && !l.claim.Take(len(c.Value))
	if l.full {
		return replica.Overloaded
	}
	if mayBeChanged {
		// A Paxos round in progress may still undo this record, and a multi-key reply cannot express that. This
		// status makes the coordinator retry with a single-key read.
		return replica.Superseded
	}
	l.totalBytes += size
	if size > room.FreeBytes {
		l.largeBytes += size
	}
	return replica.OK
}

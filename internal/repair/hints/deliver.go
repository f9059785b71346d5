package hints

import (
	"bytes"
	"iter"
	"maps"
	"slices"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// A delivery is one message to an owner, of hints or of marks.
type delivery struct {
	owner   uint64
	hints   []store.Entry           // their keys and versions when they were read
	counted bool                    // all of them are, or none
	marks   map[replica.Mark]uint64 // and how often each had been set
	worked  time.Duration           // to read the hints
	bytes   int                     // of the message
	answer  cluster.Answer
	shared  []*delivery // the hints of other owners that travel with these: see share
}

// A cursor walks once over the hints for one owner.
type cursor struct {
	next  func() (store.Entry, error, bool)
	stop  func()
	ahead store.Entry // if present: read, and not yet sent
}

// deliver sends the next messages to each owner that is due for one.
func (h *Hints) deliver() {
	up := func(owner uint64) bool {
		n := h.reach(owner)
		return n != nil && !h.linkIsTaken(owner, n)
	}
	for !h.life.Stopped() {
		owner, credit, ok := h.handoff.Due(run.Now(), up)
		if !ok {
			break
		}
		if !h.send(owner, credit) {
			h.failed(owner)
		}
	}
	// An idle cursor would keep tables on disk that have been compacted since.
	for _, owner := range slices.Sorted(maps.Keys(h.cursors)) {
		if n, _, _ := h.handoff.Pending(owner); n == 0 || !up(owner) {
			h.closeCursor(owner)
		}
	}
}

// reach is the owner, or the member that replaced it, if it is up.
func (h *Hints) reach(owner uint64) *cluster.Node {
	if v := h.cluster.View(); v != nil {
		return v.Reach(v.Successor(owner))
	}
	return nil
}

// send sends hints up to the credit or, with a credit of 0, the owner's marks. It may also leave that until
// a message that is on its way has been answered; the owner stays busy so long. It reports false after a failure.
func (h *Hints) send(owner uint64, credit int) bool {
	to, f := h.reach(owner), h.flightTo(owner)
	switch {
	case to == nil:
		return false
	case credit == 0 && f.marks, credit > 0 && !f.hasRoom(), credit > 0 && f.messages > 0 && h.cursors[owner] == nil:
		return true
	}
	began, head := run.Now(), h.store.Head(replica.OK)
	d := &delivery{owner: owner, marks: map[replica.Mark]uint64{}}
	op, msg := replica.OpBatch, []byte(nil)
	if credit == 0 {
		q := replica.Needs{To: to.UID, Epoch: head.Epoch, Stamp: head.Stamp}
		for _, m := range sortedMarks(h.marks) {
			if m.Target == owner {
				d.marks[m], q.Partitions = h.marks[m], append(q.Partitions, m.Partition)
			}
		}
		op, msg = replica.OpNeeds, q.Append(nil)
	} else {
		q := replica.Batch{To: to.UID, Epoch: head.Epoch, Stamp: head.Stamp}
		if !h.fill(d, &q, credit) {
			return false
		}
		if len(q.Records) == 0 {
			return true
		}
		shared := replica.SharedBatch{Shares: h.share(d, to, &q), Batch: q}
		if shared.Shares == nil {
			msg = q.Append(nil)
		} else {
			op, msg = replica.OpSharedBatch, shared.Append(nil)
		}
		d.worked = run.Since(began)
	}
	d.bytes = len(msg)
	sent := run.Now()
	err := h.cluster.SendBulk(to, op, msg, began.Add(h.life.MaxRequest), func(a cluster.Answer) {
		d.answer, d.answer.Took = a, run.Since(sent)
		h.post(true, func(in *inbox) { in.answers = append(in.answers, d) })
	})
	if err != nil {
		return false
	}
	f.add(d)
	if f.hasRoom() {
		h.handoff.Sent(owner)
	}
	return true
}

// fill reads at least one hint into q, and more up to the credit, unless all that are left are on their way.
// It reports whether it could.
func (h *Hints) fill(d *delivery, q *replica.Batch, credit int) bool {
	c, resumed := h.cursors[d.owner]
	if !resumed {
		c = &cursor{}
		c.next, c.stop = iter.Pull2(h.store.ScanOutbox)
		h.cursors[d.owner], h.flightTo(d.owner).unreached = c, nil
	}
	for size := 0; len(q.Records) < replica.BatchRecords; c.ahead = (store.Entry{}) {
		hint, err := c.peek(d.owner)
		if err != nil {
			return false
		}
		if !c.ahead.Present {
			h.closeCursor(d.owner)
			break
		}
		if size += hint.Size(); len(q.Records) > 0 && (size > credit || hint.Counted != q.Counted) {
			break
		}
		q.Counted, d.counted = hint.Counted, hint.Counted
		q.Records = append(q.Records, hint.KeyRecord)
		d.hints = append(d.hints, store.Entry{Key: c.ahead.Key, Version: c.ahead.Version})
	}
	switch {
	case len(q.Records) > 0 || h.flightTo(d.owner).messages > 0:
		return true
	case resumed:
		return h.fill(d, q, credit) // from the beginning
	}
	n, _, size := h.handoff.Pending(d.owner) // a whole walk found none, so the counts were wrong
	h.handoff.Kept(d.owner, -n, -size)
	return false
}

// peek reads the owner's next hint into c.ahead, which is not present at the end.
func (c *cursor) peek(owner uint64) (replica.Hint, error) {
	for !c.ahead.Present {
		e, err, ok := c.next()
		if err != nil || !ok {
			return replica.Hint{}, err
		}
		if hint, err := replica.DecodeHint(e.Key, e.Value); err == nil && hint.Target == owner {
			e.Key, e.Value = bytes.Clone(e.Key), bytes.Clone(e.Value)
			c.ahead = e
		}
	}
	return replica.DecodeHint(c.ahead.Key, c.ahead.Value)
}

func (h *Hints) closeCursor(owner uint64) {
	if c := h.cursors[owner]; c != nil {
		c.stop()
		delete(h.cursors, owner)
	}
}

// failed has the delivery to an owner begin again after a pause. All messages of a flight that fail count
// as one failure.
func (h *Hints) failed(owner uint64) {
	h.closeCursor(owner)
	if f := h.flightTo(owner); f.messages > 0 {
		f.failed = true
		return
	}
	h.handoff.Failed(run.Now(), owner)
	delete(h.flights, owner)
}

// delivered deletes what an owner has confirmed, unless it was written again meanwhile, and
// notes the owner's credit.
func (h *Hints) delivered(d *delivery) {
	f := h.flightTo(d.owner)
	f.remove(d)
	reply, err := replica.BatchReply{}, d.answer.Err
	if err == nil && len(d.hints) > 0 {
		reply, err = replica.DecodeBatchReply(d.answer.Body, d.records())
	}
	if err != nil && defences.HintAck {
		h.failed(d.owner)
		return
	} else if err != nil {
		reply.Statuses = make([]replica.Status, d.records()) // all OK
	}
	began := run.Now()
	deletes, size, retry := h.confirmed(d, reply.Statuses)
	shared, counts := h.confirmShared(d, reply.Statuses[len(d.hints):])
	counts, deletes = append(counts, count{d.owner, len(deletes), size}), append(deletes, shared...)
	maps.DeleteFunc(d.marks, func(m replica.Mark, sent uint64) bool { return h.marks[m] != sent })
	for _, m := range sortedMarks(d.marks) {
		deletes = append(deletes, h.markEntry(m, false))
	}
	d.worked += run.Since(began)
	if h.store.WriteOutbox(deletes) != nil {
		h.failed(d.owner) // they are delivered again
		return
	}
	for m := range d.marks {
		delete(h.marks, m)
	}
	h.uncount(counts)
	h.handoff.Marked(d.owner, -len(d.marks))
	if retry || f.failed {
		h.failed(d.owner)
		return
	}
	reply.Credit.After = max(reply.Credit.After, h.store.Throttle.Rest(pace.CatchUp, d.worked))
	if len(d.hints) > 0 { // marks that are known already pass no log, so their answer says nothing of room for hints
		f.window.Answered(d.answer.Took, d.worked+reply.Credit.After, h.store.Throttle.Crowded())
	}
	h.handoff.Answered(run.Now(), d.owner, reply.Credit)
}

// confirmed gives the entries that delete the hints which are done with, their size, and
// whether others have to be sent again.
func (h *Hints) confirmed(d *delivery, statuses []replica.Status) (deletes []store.Entry, size int64, retry bool) {
	for i, sent := range d.hints {
		if i%yieldEvery == 0 {
			h.courtesy.Yield()
		}
		switch s := statuses[i]; {
		case s == replica.OK:
			h.Counts.Delivered.Add(1)
		case s == replica.Behind, !d.counted && (s == replica.Invalid || s == replica.NotOwner): // for good
			h.Counts.Refused.Add(1)
		default:
			retry = true
			continue
		}
		if e, _ := h.store.ReadOutbox(sent.Key); e.Present && (e.Version == sent.Version || !defences.HintStamps) {
			if hint, err := replica.DecodeHint(e.Key, e.Value); err == nil && outdated(h.store.Place(), &hint) {
				retry = true // the other owners need it too
				continue
			}
			deletes, size = append(deletes, store.Entry{Key: e.Key, Version: e.Version}), size+e.Size()
			h.recount = h.recount || d.counted
		}
	}
	return deletes, size, retry
}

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
	owner     uint64
	hints     []store.Entry           // their keys and versions when they were read
	sloppy    bool                    // all of them are, or none
	marks     map[replica.Mark]uint64 // and how often each had been set
	worked    time.Duration           // to read the hints
	bytes     int                     // of the message
	step      pace.Step
	allowance *pace.Allowance // that the step is from
	answer    cluster.Answer
	shared    []*delivery // the hints of other owners that travel with these: see share
}

// A hintCursor walks once over the hints for one owner.
type hintCursor struct {
	next  func() (store.Entry, error, bool)
	stop  func()
	ahead store.Entry // if present: read, and not yet sent
}

// deliverDueHints sends the next messages to each owner that is due for one.
func (h *Hints) deliverDueHints() {
	up := func(owner uint64) bool {
		n := h.liveNode(owner)
		return n != nil && !h.isRemoteLinkBusy(owner, n)
	}
	for !h.life.Stopped() {
		owner, credit, ok := h.handoff.Due(run.Now(), up)
		if !ok {
			break
		}
		sent := h.sendToOwner(owner, credit)
		if !sent {
			h.handleDeliveryFailure(owner)
		}
	}
	// An idle cursor would keep tables on disk that have been compacted since.
	for _, owner := range slices.Sorted(maps.Keys(h.cursors)) {
		if n, _, _ := h.handoff.Pending(owner); n == 0 || !up(owner) {
			h.closeCursor(owner)
		}
	}
}

// liveNode is the owner, or the member that replaced it, if it is up.
func (h *Hints) liveNode(owner uint64) *cluster.Node {
	if v := h.cluster.View(); v != nil {
		return v.Reach(v.Successor(owner))
	}
	return nil
}

// sendToOwner sends hints up to the credit or, with a credit of 0, the owner's marks. It may also leave that until
// a message that is on its way has been answered; the owner stays busy so long. It reports false after a failure.
func (h *Hints) sendToOwner(owner uint64, credit int) bool {
	to := h.liveNode(owner)
	f := h.inFlightTo(owner)
	walkAwaitsAnswers := f.messages > 0 && h.cursors[owner] == nil
	switch {
	case to == nil:
		return false
	case credit == 0 && f.marks: // The marks are on their way already.
		return true
	case credit > 0 && (!f.windowOpen() || walkAwaitsAnswers):
		return true
	}
	began := run.Now()
	head := h.store.Head(replica.OK)
	d := &delivery{owner: owner, marks: map[replica.Mark]uint64{}}
	d.allowance = &to.Health.Allowances.Hints
	d.step = d.allowance.Next()
	f.step = d.step
	op := replica.OpBatch
	msg := []byte(nil)
	if credit == 0 {
		q := replica.Needs{To: to.UID, Epoch: head.Epoch, Stamp: head.Stamp}
		for _, m := range sortedMarks(h.marks) {
			if m.Target == owner {
				d.marks[m], q.Partitions = h.marks[m], append(q.Partitions, m.Partition)
			}
		}
		op = replica.OpNeeds
		msg = q.Append(nil)
	} else {
		q := replica.Batch{To: to.UID, Epoch: head.Epoch, Stamp: head.Stamp}
		_, size := d.step.Shape(f.window.Size(), credit, 1)
		filled := h.fillBatch(d, &q, size)
		if !filled {
			return false
		}
		if len(q.Records) == 0 {
			return true
		}
		shared := replica.SharedBatch{Shares: h.addSharedHints(d, to, &q), Batch: q}
		if shared.Shares == nil {
			msg = q.Append(nil)
		} else {
			op = replica.OpSharedBatch
			msg = shared.Append(nil)
		}
		d.worked = run.Since(began)
	}
	d.bytes = len(msg)
	sent := run.Now()
	err := h.cluster.SendBulk(to, op, msg, began.Add(d.step.Time(h.life.MaxRequest)), func(a cluster.Answer) {
		d.answer, d.answer.Took = a, run.Since(sent)
		h.postToInbox(true, func(in *inbox) { in.answers = append(in.answers, d) })
	})
	if err != nil {
		return false
	}
	f.add(d)
	if f.windowOpen() {
		h.handoff.Sent(owner)
	}
	return true
}

// fillBatch reads at least one hint into q, and more up to the credit, unless all that are left are on their way.
// It reports whether it could.
func (h *Hints) fillBatch(d *delivery, q *replica.Batch, credit int) bool {
	c, resumed := h.cursors[d.owner]
	if !resumed {
		c = &hintCursor{}
		c.next, c.stop = iter.Pull2(h.store.ScanOutbox)
		h.cursors[d.owner], h.inFlightTo(d.owner).unreached = c, nil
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
		size += hint.Size()
		fitsBatch := size <= credit && hint.Counted == q.Counted
		if len(q.Records) > 0 && !fitsBatch {
			break
		}
		q.Counted, d.sloppy = hint.Counted, hint.Counted
		q.Records = append(q.Records, hint.KeyRecord)
		d.hints = append(d.hints, store.Entry{Key: c.ahead.Key, Version: c.ahead.Version})
	}
	switch {
	case len(q.Records) > 0 || h.inFlightTo(d.owner).messages > 0:
		return true
	case resumed:
		return h.fillBatch(d, q, credit) // The cursor is closed by now, so this walks from the beginning.
	}
	n, _, size := h.handoff.Pending(d.owner) // A whole walk has found no hint, so these counts are wrong.
	h.handoff.Kept(d.owner, -n, -size)
	return false
}

// peek reads the owner's next hint into c.ahead, which is not present at the end.
func (c *hintCursor) peek(owner uint64) (replica.Hint, error) {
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

// handleDeliveryFailure has the delivery to an owner begin again after a pause. All messages of a flight that fail count
// as one failure.
func (h *Hints) handleDeliveryFailure(owner uint64) {
	h.closeCursor(owner)
	if f := h.inFlightTo(owner); f.messages > 0 {
		f.failed = true
		return
	}
	h.handoff.Failed(run.Now(), owner)
	delete(h.inFlight, owner)
}

// handleDeliveryReply deletes what an owner has confirmed, unless it was written again meanwhile, and
// notes the owner's credit.
func (h *Hints) handleDeliveryReply(d *delivery) {
	f := h.inFlightTo(d.owner)
	f.remove(d)
	if len(d.hints) > 0 {
		h.cluster.NoteStep(d.allowance, d.step, d.answer)
	}
	reply := replica.BatchReply{}
	err := d.answer.Err
	if err == nil && len(d.hints) > 0 {
		reply, err = replica.DecodeBatchReply(d.answer.Body, d.hintCount())
	}
	if err != nil && defences.HintAck {
		h.handleDeliveryFailure(d.owner)
		return
	}
	if err != nil {
		reply.Statuses = make([]replica.Status, d.hintCount()) // Without the defence a failure counts as OK for all.
	}
	began := run.Now()
	deletes, size, retry := h.collectConfirmed(d, reply.Statuses)
	shared, counts := h.collectConfirmedShares(d, reply.Statuses[len(d.hints):])
	counts = append(counts, backlogDelta{d.owner, len(deletes), size})
	deletes = append(deletes, shared...)
	maps.DeleteFunc(d.marks, func(m replica.Mark, sent uint64) bool { return h.marks[m] != sent })
	for _, m := range sortedMarks(d.marks) {
		deletes = append(deletes, h.markEntry(m, false))
	}
	d.worked += run.Since(began)
	if err := h.store.WriteOutbox(deletes); err != nil {
		h.handleDeliveryFailure(d.owner) // The hints stay, and are delivered again.
		return
	}
	for m := range d.marks {
		delete(h.marks, m)
	}
	h.subtractFromBacklogs(counts)
	h.handoff.Marked(d.owner, -len(d.marks))
	if retry || f.failed {
		h.handleDeliveryFailure(d.owner)
		return
	}
	reply.Credit.After = max(reply.Credit.After, h.store.Throttle.Rest(pace.CatchUp, d.worked))
	if len(d.hints) > 0 { // Marks that are known already pass no log, so their answer must not widen the window.
		f.window.Answered(d.answer.Took, d.worked+reply.Credit.After, h.store.Throttle.Crowded())
	}
	h.handoff.Answered(run.Now(), d.owner, reply.Credit)
}

// collectConfirmed gives the entries that delete the hints which are done with, their size, and
// whether others have to be sent again.
func (h *Hints) collectConfirmed(d *delivery, statuses []replica.Status) (deletes []store.Entry, size int64, retry bool) {
	for i, sent := range d.hints {
		if i%yieldEvery == 0 {
			h.yielder.Yield()
		}
		status := statuses[i]
		misdirected := status == replica.Invalid || status == replica.NotOwner
		switch {
		case status == replica.OK:
			h.Counts.Delivered.Add(1)
		case status == replica.Behind, misdirected && !d.sloppy:
			// The refusal is final. A misdirected hint that is counted stays, since it may be the only copy.
			h.Counts.Refused.Add(1)
		default:
			retry = true
			continue
		}
		e, _ := h.store.ReadOutbox(sent.Key)
		writtenAgain := e.Version != sent.Version && defences.HintStamps
		if !e.Present || writtenAgain {
			continue
		}
		if hint, err := replica.DecodeHint(e.Key, e.Value); err == nil && needsReaddressing(h.store.Place(), &hint) {
			retry = true // The new owners need the hint too, so it stays for readdress.
			continue
		}
		deletes = append(deletes, store.Entry{Key: e.Key, Version: e.Version})
		size += e.Size()
		if d.sloppy {
			h.minSloppyIsStale = true
		}
	}
	return deletes, size, retry
}

// maxInFlightBytes bounds the hints that are on their way to one owner, but for the last message.
const maxInFlightBytes = 4 << 20

// A inFlightState is the messages that are on their way to one owner. They come from one walk over the hints, so no
// hint is in two of them: the next walk begins when all are answered.
type inFlightState struct {
	window   pace.Window
	step     pace.Step // of the last message
	messages int
	bytes    int
	marks    bool // one of them has marks
	failed   bool // one has failed; the pause begins when the rest are answered
	// unreached are the owners to which this one has failed to pass hints on, in this walk.
	unreached []uint64
}

func (h *Hints) inFlightTo(owner uint64) *inFlightState {
	if h.inFlight[owner] == nil {
		h.inFlight[owner] = &inFlightState{window: pace.NewWindow(1)}
	}
	return h.inFlight[owner]
}

// windowOpen reports whether another message may be sent before the next answer.
func (f *inFlightState) windowOpen() bool {
	if f.messages == 0 {
		return true
	}
	window, _ := f.step.Shape(f.window.Size(), maxInFlightBytes, 1)
	return !f.failed && f.messages < window && f.bytes < maxInFlightBytes
}

func (f *inFlightState) add(d *delivery) {
	f.messages++
	f.bytes += d.bytes
	if len(d.hints) == 0 {
		f.marks = true
	}
}

func (f *inFlightState) remove(d *delivery) {
	f.messages--
	f.bytes -= d.bytes
	if len(d.hints) == 0 {
		f.marks = false
	}
}

// After a link was down, each owner behind it is owed the same writes. So hints go to one owner of a far data centre
// at a time, and name the others there for which this node keeps the same record. That owner passes them on, and
// brings their answers back. A hint is still deleted only on the word of its own owner (rule: hint-until-held).
// An owner with a slow log has no part in this, or it would set the pace for all.

// isRemoteLinkBusy reports whether hints are going to another member of the far data centre that n is in.
func (h *Hints) isRemoteLinkBusy(owner uint64, n *cluster.Node) bool {
	if n.Near || n.Degraded || h.isDeliveringTo(owner) {
		return false
	}
	for uid := range h.inFlight {
		other := h.liveNode(uid)
		canPassOn := other != nil && !other.Degraded && other.SharesLink(n)
		if canPassOn && h.isDeliveringTo(uid) {
			return true
		}
	}
	return false
}

// isDeliveringTo reports whether a walk over an owner's hints has begun, and is not answered to its end.
func (h *Hints) isDeliveringTo(owner uint64) bool {
	f := h.inFlight[owner]
	awaitsAnswers := f != nil && f.messages > 0
	return h.cursors[owner] != nil || awaitsAnswers
}

// addSharedHints finds the hints of other owners that can travel with the batch of d. It adds a delivery to d for each of
// those owners, and gives their shares in the same order.
func (h *Hints) addSharedHints(d *delivery, to *cluster.Node, q *replica.Batch) (shares []replica.BatchShare) {
	canPassOn := !to.Near && !to.Degraded && to.SparesLinks()
	if !canPassOn || q.Counted {
		return nil
	}
	v := h.cluster.View()
	unreached := h.inFlightTo(d.owner).unreached
	for i, r := range q.Records {
		for _, member := range v.Holders(v.Partition(r.Key)) {
			n := &v.Nodes[member]
			isNeighbour := n.Centre == to.Centre && n.UID != to.UID
			if !isNeighbour || n.Degraded || slices.Contains(unreached, n.UID) {
				continue
			}
			twin, kept := h.findIdenticalHint(r, n.UID)
			if !kept {
				continue
			}
			at := slices.IndexFunc(shares, func(s replica.BatchShare) bool { return s.To == n.UID })
			if at < 0 {
				at = len(shares)
				shares = append(shares, replica.BatchShare{To: n.UID})
				d.shared = append(d.shared, &delivery{owner: n.UID})
			}
			shares[at].Add(i)
			d.shared[at].hints = append(d.shared[at].hints, twin)
		}
	}
	return shares
}

// findIdenticalHint gives the key and version of an owner's hint, if that has just the record r.
func (h *Hints) findIdenticalHint(r replica.KeyRecord, owner uint64) (twin store.Entry, kept bool) {
	e, _ := h.store.ReadOutbox((&replica.Hint{Target: owner, KeyRecord: r}).StoreKey()) // After an error e is not present.
	hint, err := replica.DecodeHint(e.Key, e.Value)
	found := e.Present && err == nil
	kept = found && !hint.Counted && hint.Same(r.Record)
	return store.Entry{Key: e.Key, Version: e.Version}, kept
}

// hintCount is how many hints d has, with those that it shares.
func (d *delivery) hintCount() int {
	n := len(d.hints)
	for _, s := range d.shared {
		n += len(s.hints)
	}
	return n
}

// collectConfirmedShares gives the entries that delete the shared hints which their owners have confirmed, and what
// that takes off their backlogs. An owner that has failed gets no more in this walk, since it may hang.
func (h *Hints) collectConfirmedShares(d *delivery, statuses []replica.Status) (deletes []store.Entry, counts []backlogDelta) {
	for _, s := range d.shared {
		done, size, retry := h.collectConfirmed(s, statuses)
		statuses = statuses[len(s.hints):]
		deletes = append(deletes, done...)
		counts = append(counts, backlogDelta{s.owner, len(done), size})
		if retry {
			f := h.inFlightTo(d.owner)
			f.unreached = append(f.unreached, s.owner)
		}
	}
	return deletes, counts
}

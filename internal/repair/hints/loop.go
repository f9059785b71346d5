package hints

import (
	"bytes"
	"cmp"
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// post adds to the inbox and wakes the loop.
func (h *Hints) post(urgent bool, add func(*inbox)) {
	h.mu.Lock()
	add(&h.mu.inbox)
	h.mu.Unlock()
	if urgent {
		h.urgent.Set()
	} else {
		h.wake.Set()
	}
}

// inLoop has the loop call f, and waits for the result. If the deadline passes first it fails
// with Overloaded.
func (h *Hints) inLoop(deadline time.Time, f func() (uint64, error)) (uint64, error) {
	type result struct {
		n   uint64
		err error
	}
	done := make(chan result, 1)
	h.post(true, func(in *inbox) {
		in.calls = append(in.calls, func() {
			n, err := f()
			done <- result{n, errs.FromEngine(err)}
		})
	})
	r, err := run.Wait(h.life.Context(), deadline, done)
	if err == errs.Timeout {
		err = errs.Overloaded
	}
	return r.n, cmp.Or(err, r.err)
}

// loop runs until the node stops. What is in the inbox then is still stored.
func (h *Hints) loop() {
	for h.step(); !h.life.Stopped(); h.step() {
		h.awaitWork()
	}
	for owner := range h.cursors {
		h.closeCursor(owner)
	}
}

// awaitWork waits until a delivery is due, or until work has come in and more had time to.
func (h *Hints) awaitWork() {
	ctx, jitter, wait := h.life.Context(), h.store.Self.Jitter(), time.Hour
	if at, ok := h.handoff.Next(); ok {
		if wait = at.Sub(run.Now()); wait <= 0 { // it is due, but its owner is down
			wait = pollEvery
		}
	}
	select {
	case <-h.wake:
		if _, err := run.Wait(ctx, run.Now().Add(gatherFor+jitter), h.urgent); err == nil {
			h.life.Pause(gatherUrgent + jitter)
		}
	case <-h.urgent:
		h.life.Pause(gatherUrgent + jitter)
	case <-time.After(wait + jitter):
	case <-ctx.Done():
	}
}

// step does all that can be done now.
func (h *Hints) step() {
	h.wake.Clear()
	h.urgent.Clear()
	h.mu.Lock()
	in := h.mu.inbox
	h.mu.inbox = inbox{marks: map[replica.Mark]bool{}}
	h.mu.Unlock()

	for _, d := range in.answers {
		h.delivered(d)
	}
	// Sorted, so that a simulation does not depend on the order within one instant.
	slices.SortFunc(in.writes, func(a, b *missedWrite) int { return cmp.Or(bytes.Compare(a.Key, b.Key), a.Dot.Compare(b.Dot)) })
	h.save(slices.DeleteFunc(in.writes, h.forward), in.marks)
	h.readdress()
	for _, call := range in.calls { // after the hints that came in before them
		call()
	}
	h.deliver()
	h.publish()
}

// forward sends a write to the first live fallback, unless that is this node, and reports
// whether it did. If the fallback does not keep it, it comes back to the inbox.
func (h *Hints) forward(w *missedWrite) bool {
	if !w.forward {
		return false
	}
	v := h.cluster.View()
	p := v.Partition(w.Key)
	if len(v.Ring.Owners(p)) == len(v.Nodes) {
		return false
	}
	for _, i := range v.Fallbacks(p) {
		n := &v.Nodes[i]
		if n.Local() {
			break
		}
		if owner := v.Node(w.owners[0]); !n.Near && (owner == nil || owner.Centre != n.Centre) {
			continue // the hint would cross a link twice
		}
		q := replica.HintRequest{Targets: w.owners, Request: replica.Request{To: n.UID, Epoch: w.epoch, Stamp: h.store.Clock.Now(), Key: w.Key, Record: w.Record}}
		if n.Up() && h.cluster.Send(n, replica.OpHint, q.AppendHead(nil), w.Value, run.Now().Add(h.life.MaxRequest), func(a cluster.Answer) {
			if a.Err != nil {
				h.KeepHere(w.KeyRecord, w.owners)
			}
		}) == nil {
			return true
		}
	}
	return false
}

// publish brings Pending up to date.
func (h *Hints) publish() {
	all := map[uint64]Backlog{}
	v := h.cluster.View()
	for _, uid := range h.handoff.Targets() {
		hints, marks, bytes := h.handoff.Pending(uid)
		if v != nil {
			uid = v.Successor(uid)
		}
		s := all[uid]
		all[uid] = Backlog{Hints: s.Hints + hints, Bytes: s.Bytes + bytes, Partitions: s.Partitions + marks}
	}
	h.pending.Store(&all)
	h.debt.Set(run.Now(), len(all) > 0)
}

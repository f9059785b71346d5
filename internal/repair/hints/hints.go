package hints

import (
	"bytes"
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

const (
	// maxInboxBytes bounds the hints that wait to be stored. Beyond it they become marks.
	maxInboxBytes = 8 << 20
	// pollEvery is how often the loop looks whether an owner is back.
	pollEvery = 250 * time.Millisecond
	// Hints are gathered for batchDelay, to share a sync, or for urgentBatchDelay if somebody
	// waits. The delay also keeps the loop from racing with the log in a simulation.
	batchDelay, urgentBatchDelay = 20 * time.Millisecond, 2 * time.Millisecond
	// yieldEvery is how many hints are stored or deleted before other goroutines get a turn.
	yieldEvery = 16
)

// Hints are those that one node keeps.
type Hints struct {
	// Counts are for kvstore.Metrics.
	Counts struct{ Kept, Counted, Delivered, Refused, Dropped, Yielded atomic.Uint64 }

	life    *run.Life
	store   *store.Store
	cluster *cluster.Cluster

	wake, urgent run.Signal
	mu           struct {
		sync.Mutex
		inbox
	}
	pending atomic.Pointer[map[uint64]Backlog]
	debt    pace.Debt // of pending

	yielder run.Courtesy // lets other goroutines run: see yieldEvery

	// Owned by loop.
	handoff          *replica.Handoff
	marks            map[replica.Mark]uint64   // those on disk, and how often each was set
	cursors          map[uint64]*hintCursor    // by owner
	inFlight         map[uint64]*inFlightState // by owner
	closedStamp      uint64                    // no counted hint is taken at or below it; durable
	minSloppyStamp   uint64                    // no counted hint here is stamped below it
	minSloppyIsStale bool                      // lowest may be too low by now
	addressedFor     uint64                    // the epoch that all hints and marks are addressed for: see readdress
	readdressAfter   time.Time                 // it is not tried again before
}

// An inbox is the work that waits for the loop.
type inbox struct {
	writes  []*missedWrite
	bytes   int // of writes
	marks   map[replica.Mark]bool
	answers []*delivery
	calls   []func() // see runInLoop
}

// A missedWrite is to be kept for some owners.
type missedWrite struct {
	replica.KeyRecord
	owners  []uint64
	epoch   uint64 // in which the owners were chosen
	forward bool   // to a fallback, if there is one
	sloppy  bool
	refused replica.Status       // why a counted one was not kept
	done    func(replica.Status) // nil if nobody waits
}

// A Backlog is what is kept for one owner: hints, their size on disk, and marks.
type Backlog struct {
	Hints      int
	Bytes      int64
	Partitions int
}

// Open counts what earlier starts left. limit bounds the bytes kept for each owner.
func Open(life *run.Life, st *store.Store, cl *cluster.Cluster, limit int64) (h *Hints, err error) {
	h = &Hints{life: life, store: st, cluster: cl, wake: run.NewSignal(), urgent: run.NewSignal(),
		handoff: replica.NewHandoff(limit), marks: map[replica.Mark]uint64{}, cursors: map[uint64]*hintCursor{},
		inFlight: map[uint64]*inFlightState{}, minSloppyStamp: math.MaxUint64}
	h.mu.marks = map[replica.Mark]bool{}
	h.closedStamp, err = st.Keys.Number(store.KeyHintsClosed)
	if err != nil {
		return nil, err
	}
	for e, err := range st.ScanOutbox {
		if err != nil {
			return nil, err
		}
		if !defences.HintLoad {
			continue
		}
		if hint, err := replica.DecodeHint(e.Key, e.Value); err == nil {
			h.handoff.Kept(hint.Target, 1, e.Size())
			h.minSloppyStamp = min(h.minSloppyStamp, sloppyStamp(&hint))
			if hint.Counted { // It may be the only copy of an acknowledged write.
				st.JoinFence.HasData()
			}
		} else if mark, err := replica.DecodeMark(e.Key); err == nil {
			h.marks[mark] = 1
			h.handoff.Marked(mark.Target, 1)
		}
	}
	h.publishBacklogs()
	cl.Handle(replica.OpHint, h.serveHint)
	return h, nil
}

// Start begins to store and deliver hints.
func (h *Hints) Start() { h.life.Go(h.loop) }

// Keep has an acknowledged write kept for the owners that did not confirm it: at the first
// live fallback, else here. It copies the record and never blocks.
func (h *Hints) Keep(rec replica.KeyRecord, owners []uint64) {
	if len(owners) > 0 && defences.Hints {
		h.enqueue(missedWrite{KeyRecord: rec, owners: owners, forward: true})
	}
}

// KeepHere is Keep without a fallback.
func (h *Hints) KeepHere(rec replica.KeyRecord, owners []uint64) {
	h.enqueue(missedWrite{KeyRecord: rec, owners: owners})
}

// Count keeps a counted hint here, for a write that is made in an epoch. done, which must
// not block, gets OK when the hint is durable.
func (h *Hints) Count(epoch uint64, rec replica.KeyRecord, owners []uint64, done func(replica.Status)) {
	status := h.store.Accepts()
	switch {
	case status != replica.OK:
		done(status)
	case h.store.Place().Number != epoch && !h.store.Place().Movable():
		// The owners may have changed, and hints follow them only in epochs that are Movable.
		done(replica.NotReady)
	case h.store.Damage.Replacing():
		// The closed timestamp was lost with the old directory.
		done(replica.NotReady)
	default:
		h.enqueue(missedWrite{KeyRecord: rec, owners: owners, epoch: epoch, sloppy: true, done: done})
	}
}

// Pending is what is kept for each member, by UID. It must not be modified.
func (h *Hints) Pending() map[uint64]Backlog { return *h.pending.Load() }

// Age is for how long this node has kept hints or marks without a break.
func (h *Hints) Age() time.Duration { return h.debt.Age(run.Now()) }

// Has reports whether a hint of the key, or a mark of its partition, is kept for an owner.
func (h *Hints) Has(key []byte, owner uint64) (hint, mark bool) {
	for _, uid := range append(h.store.Place().Predecessors(owner), owner) {
		a, _ := h.store.ReadOutbox((&replica.Hint{Target: uid, KeyRecord: replica.KeyRecord{Key: key}}).StoreKey())
		b, _ := h.store.ReadOutbox(h.dirtyMarkFor(uid, key).StoreKey())
		hint = hint || a.Present
		mark = mark || b.Present
	}
	return hint, mark
}

// serveHint keeps hints for another coordinator, and answers when they are durable.
func (h *Hints) serveHint(r cluster.Request) {
	q, err := replica.DecodeHintRequest(r.Body)
	v := r.Admit(err, q.To, q.Epoch, q.Stamp)
	if v == nil {
		return
	}
	rec := replica.KeyRecord{Key: q.Key, Record: q.Record}
	unknownTarget := slices.ContainsFunc(q.Targets, func(uid uint64) bool { return v.Node(uid) == nil })
	_, err = store.LowestStamp(&rec)
	badRecord := err != nil || len(rec.Value) > store.MaxRecordBytes
	sloppyNotAllowed := q.Counted && !v.Sloppy
	if badRecord || unknownTarget || sloppyNotAllowed {
		r.Answer(replica.Invalid)
		return
	}
	if err := h.store.Clock.ObserveRecord(&q.Record); err != nil {
		r.Answer(replica.ClockSkew)
		return
	}
	if q.Counted {
		h.Count(q.Epoch, rec, q.Targets, r.Answer)
	} else {
		h.enqueue(missedWrite{KeyRecord: rec, owners: q.Targets, done: r.Answer})
	}
}

// enqueue hands a write to the loop, or marks its partition if the inbox is full.
func (h *Hints) enqueue(w missedWrite) {
	both := slices.Concat(w.Key, w.Value)
	n := len(w.Key)
	w.Key = both[:n:n]
	w.Value = both[n:]
	w.epoch = cmp.Or(w.epoch, h.store.Place().Number)
	size := w.Size() + int(unsafe.Sizeof(w))
	full := false
	h.postToInbox(w.done != nil, func(in *inbox) {
		full = in.bytes+size > maxInboxBytes
		if !full {
			in.writes = append(in.writes, &w)
			in.bytes += size
		} else if !w.sloppy { // A counted hint is refused instead, since a mark does not keep the write.
			for _, uid := range w.owners {
				in.marks[h.dirtyMarkFor(uid, w.Key)] = true
			}
		}
	})
	if full && w.done != nil {
		w.done(replica.Overloaded)
	}
}

func (h *Hints) dirtyMarkFor(owner uint64, key []byte) replica.Mark {
	return replica.Mark{Target: owner, Partition: uint32(h.store.Place().Partition(key))}
}

// postToInbox adds to the inbox and wakes the loop.
func (h *Hints) postToInbox(urgent bool, add func(*inbox)) {
	h.mu.Lock()
	add(&h.mu.inbox)
	h.mu.Unlock()
	if urgent {
		h.urgent.Set()
	} else {
		h.wake.Set()
	}
}

// runInLoop has the loop call f, and waits for the result. If the deadline passes first it fails
// with Overloaded.
func (h *Hints) runInLoop(deadline time.Time, f func() (uint64, error)) (uint64, error) {
	type result struct {
		n   uint64
		err error
	}
	done := make(chan result, 1)
	h.postToInbox(true, func(in *inbox) {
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
	for h.processInbox(); !h.life.Stopped(); h.processInbox() {
		h.awaitWork()
	}
	for owner := range h.cursors {
		h.closeCursor(owner)
	}
}

// awaitWork waits until a delivery is due, or until work has come in and more had time to.
func (h *Hints) awaitWork() {
	ctx := h.life.Context()
	jitter := h.store.Self.Jitter()
	wait := time.Hour
	if at, ok := h.handoff.Next(); ok {
		wait = at.Sub(run.Now())
		if wait <= 0 { // A delivery is due, but its owner is down.
			wait = pollEvery
		}
	}
	select {
	case <-h.wake:
		if _, err := run.Wait(ctx, run.Now().Add(batchDelay+jitter), h.urgent); err == nil {
			h.life.Pause(urgentBatchDelay + jitter)
		}
	case <-h.urgent:
		h.life.Pause(urgentBatchDelay + jitter)
	case <-time.After(wait + jitter):
	case <-ctx.Done():
	}
}

// processInbox does all that can be done now.
func (h *Hints) processInbox() {
	h.wake.Clear()
	h.urgent.Clear()
	h.mu.Lock()
	in := h.mu.inbox
	h.mu.inbox = inbox{marks: map[replica.Mark]bool{}}
	h.mu.Unlock()

	for _, d := range in.answers {
		h.handleDeliveryReply(d)
	}
	// The writes are sorted, so that a simulation does not depend on their order within one instant.
	slices.SortFunc(in.writes, func(a, b *missedWrite) int { return cmp.Or(bytes.Compare(a.Key, b.Key), a.Dot.Compare(b.Dot)) })
	keptHere := slices.DeleteFunc(in.writes, h.forwardToFallback) // forward sends the others away.
	h.save(keptHere, in.marks)
	h.readdress()
	for _, call := range in.calls { // A call must see the hints that came in before it.
		call()
	}
	h.deliverDueHints()
	h.publishBacklogs()
}

// forwardToFallback sends a write to the first live fallback, unless that is this node, and reports
// whether it did. If the fallback does not keep it, it comes back to the inbox.
func (h *Hints) forwardToFallback(w *missedWrite) bool {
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
		owner := v.Node(w.owners[0])
		nearOwner := owner != nil && owner.Centre == n.Centre
		if !n.Near && !nearOwner {
			continue // In a third data centre the hint would cross a link twice.
		}
		q := replica.HintRequest{Targets: w.owners, Request: replica.Request{To: n.UID, Epoch: w.epoch, Stamp: h.store.Clock.Now(), Key: w.Key, Record: w.Record}}
		if !n.Up() {
			continue
		}
		err := h.cluster.Send(n, replica.OpHint, q.AppendHead(nil), w.Value, run.Now().Add(h.life.MaxRequest), func(a cluster.Answer) {
			if a.Err != nil {
				h.KeepHere(w.KeyRecord, w.owners)
			}
		})
		if err == nil {
			return true
		}
	}
	return false
}

// publishBacklogs brings Pending up to date.
func (h *Hints) publishBacklogs() {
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

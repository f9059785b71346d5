package lsm

import (
	"errors"
	"slices"

	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
)

// maxSegments bounds the log segments behind one memtable, since each Open adds one.
const maxSegments = 8

// A rotation asks logLoop to seal the active memtable.
type rotation struct {
	force   bool          // also if the memtable is empty, to have its log released
	patient bool          // it only frees space: see urgent
	m       *mem          // the newest sealed one; nil when everything is in tables
	err     error         // set before ready is closed, like m
	ready   chan struct{} // closed by logLoop
}

// waitsFor notes at m that r waits for its flush.
func (r *rotation) waitsFor(m *mem) {
	if r.patient {
		m.wanted.Store(true)
	} else {
		m.awaited.Store(true)
	}
}

// rotateLog begins a new segment with a group, which is durable then.
func (t *Tree) rotateLog(group []byte) error {
	i := LogInfo{Segment: t.log.Segment(), Bytes: t.log.Bytes()}
	if err := t.beginSegment(group); err != nil {
		return err
	}
	i.Next = t.log.Segment()
	tell(t.o.Logger, t.o.Events.LogRotated, i)
	return nil
}

// rotateIfDue begins a new memtable and segment when the active one is full or a
// rotation was asked for. An error says why nothing can be written now.
func (t *Tree) rotateIfDue() error {
	asked, forced := t.askedRotations()
	m := t.active.Load()
	full := t.isFull(m)
	if !asked && !full {
		return nil
	}
	if !full && !forced && m.Count() == 0 {
		// There is nothing to seal, so the callers wait only for the flushes that are under way.
		t.answerRotations(t.newestSealed(), nil)
		return nil
	}
	err := t.waitAndRotate(full)
	if asked {
		if err == nil && t.closing.Load() {
			err = ErrClosed
		}
		t.answerRotations(t.newestSealed(), err)
	}
	// A failed rotation holds up the group only if the memtable is full. Close does not wait
	// for space either: the present segment takes what is left.
	closing := errors.Is(err, ErrClosed) || (vfs.Lacking(err) && t.closing.Load())
	if !full || closing {
		return nil
	}
	return err
}

// askedRotations reports whether a caller waits for a rotation, and whether one wants it of an empty memtable too.
func (t *Tree) askedRotations() (asked, forced bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	forced = slices.ContainsFunc(t.mu.rotations, func(r *rotation) bool { return r.force })
	return len(t.mu.rotations) > 0, forced
}

// isFull reports whether the active memtable m must be replaced before another group is written.
// Its log counts too, since that grows with each overwrite and the next Open would have to replay it.
func (t *Tree) isFull(m *mem) bool {
	size := max(m.Bytes(), m.logged+t.log.Bytes())
	noSegment := t.log.Segment() == 0 // The tree was opened on a full volume.
	return size >= t.load.limit || m.segments > maxSegments || noSegment
}

// waitAndRotate rotates once there may be one more memtable, unless Close has begun by then.
func (t *Tree) waitAndRotate(full bool) error {
	err := t.waitForFlush()
	if err != nil || t.closing.Load() {
		return err
	}
	err = t.rotate(full)
	if t.log.Err() != nil {
		return t.fail(err)
	}
	if err == nil {
		t.limitNext(full)
	}
	return err
}

// waitForFlush blocks while too many memtables wait to be flushed. Writers then
// wait in turn, or are refused, when the log's buffer is full.
func (t *Tree) waitForFlush() error {
	for {
		v := t.acquire(0)
		n := len(v.mems)
		t.release(v, 0)
		switch {
		case n < t.o.MaxMemtables || t.closing.Load():
			return nil
		case t.failure() != nil:
			return t.failure()
		case t.full.Load():
			return t.notFlushed()
		}
		t.stall()
	}
}

// stall waits until a flush has ended or failed, and reports the wait.
func (t *Tree) stall() {
	i := StallInfo{Reason: "memtables wait to be flushed"}
	if t.crowded() {
		i.Reason = "a slice has too many runs"
	}
	t.stats.stalls.Add(1)
	began := t.elapsed()
	tell(t.o.Logger, t.o.Events.StallBegan, i)
	t.syncBeforeWait()
	<-t.flushEnded
	i.Took = t.elapsed() - began
	t.stats.stalled.Add(uint64(i.Took))
	tell(t.o.Logger, t.o.Events.StallEnded, i)
}

// rotate seals the active memtable and puts an empty one, with a segment of its
// own, before it. With full it has reached its limit; otherwise a caller has asked.
func (t *Tree) rotate(full bool) error {
	first := append(make([]byte, wal.GroupHeaderBytes), t.tail...)
	err := t.rotateLog(first)
	if errors.Is(err, ErrNoSpace) && t.log.Err() == nil {
		lent := t.lendHeadroom()
		if lent {
			err = t.rotateLog(first)
		}
	}
	if err != nil {
		return err
	}
	old := t.active.Load()
	t.noteFillTime(full)
	keys := old.Count()
	if !full && t.calm() {
		keys = 0 // An index for as many keys as before would stay empty.
	}
	m := t.newMem(t.log.Segment(), keys)
	t.applyTail(m)
	t.change(func(v *version) { v.mems = slices.Insert(v.mems, 0, m) })
	t.active.Store(m)
	if t.o.Sync.lazy {
		old.raw.Add(t.queue.Bytes()) // These strays are in the old memtable, but go to the new one's segment.
	}
	// The flush must know of its waiters before it begins, or it would take its time at first.
	t.mu.Lock()
	for _, r := range t.mu.rotations {
		r.waitsFor(old)
	}
	t.mu.Unlock()
	old.Seal()
	kick(t.flushKick)
	kick(t.prepareKick)
	return nil
}

// noteFillTime notes how long the active memtable has lasted, which paces its flush. One that is
// sealed early would have lasted longer, so it can only raise the estimate.
func (t *Tree) noteFillTime(full bool) {
	now := t.elapsed()
	took := int64(now - t.load.rotated)
	if full || took > t.load.filled.Load() {
		t.load.filled.Store(took)
	}
	t.load.rotated = now
	t.rest.busySince = 0
}

// prepareLoop makes the next log segment, and room in the reserve, ahead of logLoop.
func (t *Tree) prepareLoop() {
	defer t.workers.Done()
	for !t.stopped.Load() && t.failure() == nil {
		err := t.prepareSegment()
		if err != nil && !vfs.Lacking(err) {
			t.fail(err)
		}
		t.coverAhead()
		select {
		case <-t.prepareKick:
		case <-t.failed:
		case <-t.stopping:
		}
	}
}

// newestSealed gives the memtable that was sealed last, or nil if all are flushed.
func (t *Tree) newestSealed() *mem {
	v := t.acquire(0)
	defer t.release(v, 0)
	if len(v.mems) < 2 {
		return nil
	}
	return v.mems[1]
}

// answerRotations tells all who have asked for a rotation to wait for the flush of m, or gives them err.
func (t *Tree) answerRotations(m *mem, err error) {
	t.mu.Lock()
	rotations := t.mu.rotations
	t.mu.rotations = nil
	t.mu.Unlock()
	for _, r := range rotations {
		if m != nil {
			r.waitsFor(m)
		}
		r.m = m
		r.err = err
		close(r.ready)
	}
}

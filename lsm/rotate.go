package lsm

import (
	"errors"
	"slices"

	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
)

// maxSegments bounds the log segments behind one memtable, since each Open adds one.
const maxSegments = 8

// A rotationRequest asks logLoop to seal the active memtable.
type rotationRequest struct {
	force       bool          // also if the memtable is empty, to have its log released
	lowPriority bool          // it only frees space: see urgent
	m           *memTable     // the newest sealed one; nil when everything is in tables
	err         error         // set before ready is closed, like m
	ready       chan struct{} // closed by logLoop
}

// markFlushAwaited notes at m that r waits for its flush.
func (r *rotationRequest) markFlushAwaited(m *memTable) {
	if r.lowPriority {
		m.flushWanted.Store(true)
	} else {
		m.flushAwaited.Store(true)
	}
}

// rotateLog begins a new segment with a group, which is durable then.
func (t *Tree) rotateLog(group []byte) error {
	i := LogInfo{Segment: t.log.Segment(), Bytes: t.log.Bytes()}
	if err := t.beginSegment(group); err != nil {
		return err
	}
	i.Next = t.log.Segment()
	notifyListener(t.o.Logger, t.o.Events.LogRotated, i)
	return nil
}

// rotateIfDue begins a new memtable and segment when the active one is full or a
// rotation was asked for. An error says why nothing can be written now.
func (t *Tree) rotateIfDue() error {
	asked, forced := t.pendingRotations()
	m := t.active.Load()
	full := t.isFull(m)
	if !asked && !full {
		return nil
	}
	if !full && !forced && m.Count() == 0 {
		// There is nothing to seal, so the callers wait only for the flushes that are under way.
		t.answerRotations(t.newestImmutable(), nil)
		return nil
	}
	err := t.waitAndRotate(full)
	if asked {
		if err == nil && t.closing.Load() {
			err = ErrClosed
		}
		t.answerRotations(t.newestImmutable(), err)
	}
	// A failed rotation holds up the group only if the memtable is full. Close does not wait
	// for space either: the present segment takes what is left.
	closing := errors.Is(err, ErrClosed) || (vfs.Lacking(err) && t.closing.Load())
	if !full || closing {
		return nil
	}
	return err
}

// pendingRotations reports whether a caller waits for a rotation, and whether one wants it of an empty memtable too.
func (t *Tree) pendingRotations() (asked, forced bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	forced = slices.ContainsFunc(t.mu.rotations, func(r *rotationRequest) bool { return r.force })
	return len(t.mu.rotations) > 0, forced
}

// isFull reports whether the active memtable m must be replaced before another group is written.
// Its log counts too, since that grows with each overwrite and the next Open would have to replay it.
func (t *Tree) isFull(m *memTable) bool {
	size := max(m.Bytes(), m.earlierLogBytes+t.log.Bytes())
	noSegment := t.log.Segment() == 0 // The tree was opened on a full volume.
	return size >= t.pacing.limit || m.segments > maxSegments || noSegment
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
		t.setMemtableLimit(full)
	}
	return err
}

// waitForFlush blocks while too many memtables wait to be flushed. Writers then
// wait in turn, or are refused, when the log's buffer is full.
func (t *Tree) waitForFlush() error {
	for {
		v := t.acquireVersion(0)
		n := len(v.mems)
		t.releaseVersion(v, 0)
		switch {
		case n < t.o.MaxMemtables || t.closing.Load():
			return nil
		case t.failure() != nil:
			return t.failure()
		case t.flushBlocked.Load():
			return t.flushBlockedError()
		}
		t.stallUntilFlush()
	}
}

// stallUntilFlush waits until a flush has ended or failed, and reports the wait.
func (t *Tree) stallUntilFlush() {
	i := StallInfo{Reason: "memtables wait to be flushed"}
	if t.hasTooManyRuns() {
		i.Reason = "a slice has too many runs"
	}
	t.stats.stalls.Add(1)
	began := t.elapsed()
	notifyListener(t.o.Logger, t.o.Events.StallBegan, i)
	t.syncBeforeWait()
	<-t.flushEnded
	i.Took = t.elapsed() - began
	t.stats.stalled.Add(uint64(i.Took))
	notifyListener(t.o.Logger, t.o.Events.StallEnded, i)
}

// rotate seals the active memtable and puts an empty one, with a segment of its
// own, before it. With full it has reached its limit; otherwise a caller has asked.
func (t *Tree) rotate(full bool) error {
	first := append(make([]byte, wal.GroupHeaderBytes), t.recoveredTail...)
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
	if !full && t.isIdleOrLowOnSpace() {
		keys = 0 // An index for as many keys as before would stay empty.
	}
	m := t.newMemtable(t.log.Segment(), keys)
	t.applyRecoveredTail(m)
	t.installVersion(func(v *version) { v.mems = slices.Insert(v.mems, 0, m) })
	t.active.Store(m)
	if t.o.Sync.async {
		old.logBytes.Add(t.queue.Bytes()) // These strays are in the old memtable, but go to the new one's segment.
	}
	// The flush must know of its waiters before it begins, or it would take its time at first.
	t.mu.Lock()
	for _, r := range t.mu.rotations {
		r.markFlushAwaited(old)
	}
	t.mu.Unlock()
	old.Freeze()
	wake(t.flushSignal)
	wake(t.prepareSignal)
	return nil
}

// noteFillTime notes how long the active memtable has lasted, which paces its flush. One that is
// sealed early would have lasted longer, so it can only raise the estimate.
func (t *Tree) noteFillTime(full bool) {
	now := t.elapsed()
	took := int64(now - t.pacing.rotatedAt)
	if full || took > t.pacing.lastFillTime.Load() {
		t.pacing.lastFillTime.Store(took)
	}
	t.pacing.rotatedAt = now
	t.activity.busySince = 0
}

// prepareLoop makes the next log segment, and room in the reserve, ahead of logLoop.
func (t *Tree) prepareLoop() {
	defer t.workers.Done()
	for !t.stopped.Load() && t.failure() == nil {
		err := t.prepareSegment()
		if err != nil && !vfs.Lacking(err) {
			t.fail(err)
		}
		t.growReserveAhead()
		select {
		case <-t.prepareSignal:
		case <-t.failed:
		case <-t.stopping:
		}
	}
}

// newestImmutable gives the memtable that was sealed last, or nil if all are flushed.
func (t *Tree) newestImmutable() *memTable {
	v := t.acquireVersion(0)
	defer t.releaseVersion(v, 0)
	if len(v.mems) < 2 {
		return nil
	}
	return v.mems[1]
}

// answerRotations tells all who have asked for a rotation to wait for the flush of m, or gives them err.
func (t *Tree) answerRotations(m *memTable, err error) {
	t.mu.Lock()
	rotations := t.mu.rotations
	t.mu.rotations = nil
	t.mu.Unlock()
	for _, r := range rotations {
		if m != nil {
			r.markFlushAwaited(m)
		}
		r.m = m
		r.err = err
		close(r.ready)
	}
}

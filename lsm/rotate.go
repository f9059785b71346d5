package lsm

import (
	"errors"
	"slices"

	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
)

// maxSegments bounds the log segments behind one memtable: each Open adds one.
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
	t.mu.Lock()
	asked := len(t.mu.rotations) > 0
	forced := slices.ContainsFunc(t.mu.rotations, func(r *rotation) bool { return r.force })
	t.mu.Unlock()
	m := t.active.Load()
	over := max(m.Bytes(), m.logged+t.log.Bytes()) >= t.load.limit || m.segments > maxSegments || t.log.Segment() == 0
	if !asked && !over {
		return nil
	}
	if m.Count() == 0 && !over && !forced {
		t.answerRotations(t.newestSealed(), nil)
		return nil
	}
	err := t.waitForRoom()
	if err == nil && !t.closing.Load() {
		if err = t.rotate(over); t.log.Err() != nil {
			err = t.fail(err)
		} else if err == nil {
			t.limitNext(over)
		}
	}
	if asked {
		if err == nil && t.closing.Load() {
			err = ErrClosed
		}
		t.answerRotations(t.newestSealed(), err)
	}
	if errors.Is(err, ErrClosed) || !over || vfs.Lacking(err) && t.closing.Load() {
		return nil // the segment that is there takes the group
	}
	return err
}

// waitForRoom blocks while too many memtables wait to be flushed. Writers then
// wait in turn, or are refused, when the log's buffer is full.
func (t *Tree) waitForRoom() error {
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

// stall waits until a flush has made room, or has failed to.
func (t *Tree) stall() {
	i := StallInfo{Reason: "memtables wait to be flushed"}
	if t.crowded() {
		i.Reason = "a slice has too many runs"
	}
	t.stats.stalls.Add(1)
	began := t.elapsed()
	tell(t.o.Logger, t.o.Events.StallBegan, i)
	t.syncBeforeWait()
	<-t.room
	i.Took = t.elapsed() - began
	t.stats.stalled.Add(uint64(i.Took))
	tell(t.o.Logger, t.o.Events.StallEnded, i)
}

// rotate seals the active memtable and puts an empty one, with a segment of its
// own, before it. full says that it is not sealed early.
func (t *Tree) rotate(full bool) error {
	first := append(make([]byte, wal.GroupHeaderBytes), t.tail...)
	err := t.rotateLog(first)
	if errors.Is(err, ErrNoSpace) && t.log.Err() == nil && t.lendRoom() {
		err = t.rotateLog(first)
	}
	if err != nil {
		return err
	}
	old, now := t.active.Load(), t.elapsed()
	if took := int64(now - t.load.rotated); full || took > t.load.filled.Load() {
		t.load.filled.Store(took)
	}
	t.load.rotated, t.rest.busySince = now, 0
	keys := old.Count()
	if !full && t.calm() {
		keys = 0 // an index for as many keys would stay empty
	}
	m := t.newMem(t.log.Segment(), keys)
	t.applyTail(m)
	t.change(func(v *version) { v.mems = slices.Insert(v.mems, 0, m) })
	t.active.Store(m)
	t.mu.Lock()
	for _, r := range t.mu.rotations {
		r.waitsFor(old) // before the flush begins, which would else take its time at first
	}
	t.mu.Unlock()
	old.Seal()
	kick(t.flushKick)
	kick(t.prepareKick)
	return nil
}

// prepareLoop makes the next log segment, and room in the reserve, ahead of logLoop.
func (t *Tree) prepareLoop() {
	defer t.workers.Done()
	for !t.stopped.Load() && t.failure() == nil {
		if err := t.prepareSegment(); err != nil && !vfs.Lacking(err) {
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

func (t *Tree) newestSealed() *mem {
	v := t.acquire(0)
	defer t.release(v, 0)
	if len(v.mems) < 2 {
		return nil
	}
	return v.mems[1]
}

func (t *Tree) answerRotations(m *mem, err error) {
	t.mu.Lock()
	rotations := t.mu.rotations
	t.mu.rotations = nil
	t.mu.Unlock()
	for _, r := range rotations {
		if m != nil {
			r.waitsFor(m)
		}
		r.m, r.err = m, err
		close(r.ready)
	}
}

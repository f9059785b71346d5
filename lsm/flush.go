package lsm

import (
	"errors"
	"time"

	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/internal/manifest"
	"example.com/kvstore/lsm/vfs"
)

// retryAfter is when a flush or compaction that found no space tries again.
const retryAfter = time.Second

// Flush writes all that is in memory to tables and waits for that. After an
// ErrNoSpace it is all in memory and in the log still.
func (t *Tree) Flush() error { return t.flushAll(&rotation{}) }

// flushAll is Flush, in the way that r asks for.
func (t *Tree) flushAll(r *rotation) error {
	r.ready = make(chan struct{})
	t.mu.Lock()
	err, refused := t.mu.err, t.mu.refused
	switch {
	case err != nil:
	case t.mu.closed || t.mu.logDone:
		err = ErrClosed
	default:
		t.mu.rotations = append(t.mu.rotations, r)
	}
	t.mu.Unlock()
	if err != nil {
		return err
	}
	t.queue.Kick()
	<-r.ready
	if r.err != nil || r.m == nil {
		return r.err
	}
	kick(t.flushKick) // it may be waiting for room
	select {
	case <-r.m.flushed:
		return nil
	case <-refused:
		return t.notFlushed()
	case <-t.failed:
		return t.failure()
	case <-t.stopping:
		return ErrClosed
	}
}

// flushLoop writes sealed memtables to tables, oldest first.
func (t *Tree) flushLoop() {
	defer t.workers.Done()
	retry := stoppedTimer(func() { kick(t.flushKick) })
	defer retry.Stop()
	for !t.stopped.Load() && t.failure() == nil {
		if m, next := t.oldestSealed(); m == nil || !m.Quiet() && defences.SealWaits || t.crowded() {
			t.replenish(retry)
			select {
			case <-t.flushKick:
			case <-t.stopping:
			}
		} else if err := t.flush(m, next); vfs.Lacking(err) && t.failure() == nil {
			if errors.Is(err, ErrNoSpace) && (t.useReserve() || t.lendRoom()) {
				continue
			}
			t.lacks("flush", err)
			t.refuse(err)
			retry.Reset(retryAfter)
			select {
			case <-t.flushKick:
			case <-t.stopping:
			}
		} else if err != nil {
			t.fail(err)
		} else {
			t.full.Store(false)
			kick(t.room)
			kick(t.compactKick)
			if t.space.tight.Load() {
				kick(t.space.shrunk)
			}
		}
	}
}

// replenish makes the reserve, at the beginning and after it was used, now or
// later.
func (t *Tree) replenish(retry *time.Timer) {
	if t.reserve.covers.Load() > 0 {
		if !t.crowded() && t.full.Swap(false) {
			kick(t.room)
		}
		return
	}
	err := t.keepReserve()
	full := errors.Is(err, ErrNoSpace)
	if full {
		t.lack.Store(&err)
	}
	if t.full.Swap(full) != full {
		kick(t.room)
	}
	if err != nil {
		retry.Reset(retryAfter)
	}
}

// refuse tells writers and calls of Flush that memtables cannot be flushed for want
// of what err says. The next flush that succeeds ends that, and so does flushLoop when nothing
// is in its way any more.
func (t *Tree) refuse(err error) {
	t.lack.Store(&err)
	t.full.Store(true)
	t.mu.Lock()
	close(t.mu.refused)
	t.mu.refused = make(chan struct{})
	t.mu.Unlock()
	kick(t.room)
}

// oldestSealed gives the memtable to flush, and the one after it.
func (t *Tree) oldestSealed() (m, next *mem) {
	v := t.acquire(0)
	defer t.release(v, 0)
	if n := len(v.mems); n > 1 {
		return v.mems[n-1], v.mems[n-2]
	}
	return nil, nil
}

// flush writes a memtable to one table for each slice that has records, and
// makes the tables part of the tree in one edit, with which the memtable's log
// is no longer needed. The next memtable says where the log goes on.
func (t *Tree) flush(m, next *mem) error {
	began := t.elapsed()
	strays := t.strays()
	out, tables, err := t.writeAll(m, uint64(m.Bytes())>>(64-t.sliceShift))
	if err != nil {
		t.load.flushing.Store(0)
		return out.abandon(err)
	}
	edit := manifest.Edit{LogFrom: next.first}
	raw := int64(0)
	i := FlushInfo{Tables: len(tables), MemtableBytes: m.Bytes()}
	for _, f := range tables {
		f.strays = strays
		edit.Add = append(edit.Add, f.Table)
		t.stats.flushedBytes.Add(f.Bytes)
		i.Records += int(f.Count)
		i.Bytes += f.Bytes
		raw += int64(f.RawBytes + f.Count*recordBytes)
	}
	if !defences.ReleaseLast {
		if err := t.log.Release(next.first); err != nil {
			return err
		}
	}
	err = t.edit(edit, func(v *version) {
		v.mems = v.mems[:len(v.mems)-1]
		v.replace(nil, tables)
	})
	t.load.flushing.Store(0)
	if err != nil {
		return out.abandon(err)
	}
	t.flushed.Store(m.number)
	i.Took = t.elapsed() - began
	t.drained(raw, i.Took-out.spread())
	tell(t.o.Logger, t.o.Events.Flushed, i)
	t.stats.flushes.Add(1)
	t.putOffRest()
	close(m.flushed)
	return t.log.Release(next.first)
}

// edit makes a manifest edit durable, then publishes the version that change builds.
// t.edits serializes edits, so its holder sees manifest and version agree except
// between these two steps. After an error the edit did not happen, unless the tree has
// failed.
func (t *Tree) edit(e manifest.Edit, change func(*version)) error {
	t.edits <- struct{}{}
	defer func() { <-t.edits }()
	return t.editHeld(e, change)
}

// editHeld is edit for a caller that holds t.edits.
func (t *Tree) editHeld(e manifest.Edit, change func(*version)) error {
	e.NextFile = t.nextFile.Load()
	if err := t.writeManifest(func() error { return t.manifest.Apply(e) }); err != nil {
		return err
	}
	state := t.manifest.State()
	t.change(func(v *version) {
		v.takeIn(state)
		if change != nil {
			change(v)
		}
	})
	return nil
}

// writeManifest runs write, on a full volume again with the space that was kept for that.
// The caller holds t.edits.
func (t *Tree) writeManifest(write func() error) error {
	err := write()
	if errors.Is(err, ErrNoSpace) && t.useReserve() {
		err = write()
	}
	if errors.Is(err, ErrNoSpace) && t.lendRoom() {
		err = write()
	}
	if err != nil && t.manifest.Apply(manifest.Edit{}) != nil {
		return t.fail(err) // not even an empty edit: the manifest is done
	}
	return err
}

// number gives the next file number.
func (t *Tree) number() uint64 { return t.nextFile.Add(1) - 1 }

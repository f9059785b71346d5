package lsm

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	work "example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
)

// lingerFor is how long a busy log collects records that nobody waits for, to save system calls.
// The odd nanoseconds keep it apart from the other timers of a simulation.
const lingerFor = 2*time.Millisecond + 13*time.Nanosecond

// A syncTimer tells logLoop when SyncEvery asks for a sync.
type syncTimer struct {
	timer *time.Timer // nil unless the policy is SyncEvery
	armed bool
	due   atomic.Bool // set by the timer
}

// logLoop is the log's goroutine: it takes whatever was submitted, writes and
// syncs it as one group, shows it, and completes it. The log's Writer and the
// active memtable's place in the log are its own, but while a lone writer stands
// in for it.
func (t *Tree) logLoop() {
	defer t.background.Done()
	linger := stoppedTimer(t.queue.Kick)
	var goroutines, threads work.Courtesy
	for {
		switch {
		case t.closing.Load():
		case t.o.Sync.lazy && t.company && (t.sync.timer == nil || t.sync.armed): // so no sync comes later
			linger.Reset(lingerFor)
			t.queue.Doze()
			linger.Stop()
		default:
			t.queue.Wait(!t.company)
		}
		if t.company && !t.o.Sync.lazy {
			// The writers that the last group woke are about to submit again:
			// let them, one sync then serves them all. Threads and processes that share
			// the core are often about to add to the group too.
			goroutines.Yield()
			goroutines.Yield()
			if t.o.FS == vfs.OS {
				threads.Offer(work.YieldThread)
			}
		}
		last := t.closing.Load()
		if some := t.commitNext(); last && !some || t.failure() != nil {
			break
		}
	}
	if t.failure() == nil {
		t.beginLastFlush()
	}
	// Nothing is appended any more: Close and fail close the queue before they
	// say so. Only a failure leaves something in it.
	t.queue.Take()
	t.completeRest(t.failure())
	if t.sync.timer != nil {
		t.sync.timer.Stop()
	}
	if err := t.log.Close(); err != nil && t.failure() == nil {
		t.fail(err)
	}
	t.mu.Lock()
	t.mu.logDone = true
	t.mu.Unlock()
	err := t.failure()
	if err == nil {
		err = ErrClosed
	}
	t.answerRotations(nil, err)
}

// commitNext commits what was submitted since the last call, if anything.
func (t *Tree) commitNext() (some bool) {
	t.regulate()
	refused := t.admit()
	for t.waitForSpace(&wal.Group{}, refused) {
		refused = t.admit()
	}
	g := t.queue.Take()
	if refused == nil && !t.o.Sync.lazy {
		refused = t.coverGroup(&g)
	}
	t.company = len(g.Entries) > 1
	t.commit(g, refused)
	t.noteRaw()
	return len(g.Entries) > 0
}

// admit makes room for the next group, or says why there is none. Under a lazy policy the
// memtable has its records already, and more come while it is written.
func (t *Tree) admit() error {
	err := t.rotateIfDue()
	n := t.held()
	if t.coversLittle(n) {
		kick(t.prepareKick)
	}
	if err != nil || !t.o.Sync.lazy || t.closing.Load() {
		return err
	}
	if err = t.cover(n); t.space.tight.Load() {
		return nil // all that comes is what makes room
	}
	return err
}

// coverGroup grows the reserve to cover g. Deletes and the node's own state proceed
// even if it cannot grow.
func (t *Tree) coverGroup(g *wal.Group) error {
	err := t.cover(t.held() + int64(len(g.Bytes)))
	if err == nil || t.space.tight.Load() {
		return nil
	}
	kick(t.space.look)
	for i := range g.Entries {
		for j := range g.Entries[i].Batch {
			if r := &g.Entries[i].Batch[j]; r.Kind != Tombstone && r.Token < FirstSystemToken {
				return err
			}
		}
	}
	return nil
}

// held is the size of the active memtable, for the log's goroutine.
func (t *Tree) held() int64 {
	t.noteRaw()
	return t.active.Load().size()
}

// noteRaw tells other goroutines how much of the log belongs to the active memtable.
func (t *Tree) noteRaw() {
	m := t.active.Load()
	m.raw.Store(m.logged + t.log.Bytes())
}

// waitForSpace handles a full volume under a lazy policy. Records in g and in the queue
// are already acknowledged and cannot be refused, so it waits for space. New writes,
// flushes and callers waiting for the group get an error meanwhile. It reports whether
// to retry.
func (t *Tree) waitForSpace(g *wal.Group, err error) bool {
	full := t.o.Sync.lazy && vfs.Lacking(err) && t.log.Err() == nil && t.failure() == nil && !t.closing.Load()
	if full != t.refusing.Load() {
		if full {
			t.lacks("group of the log", err)
		}
		t.refusing.Store(full)
	}
	if !full {
		return false
	}
	t.syncBeforeWait()
	for _, e := range append(g.Drop(), t.queue.Drop()...) {
		complete(&e, t.logFull())
	}
	t.queue.Unpark() // again and again: one may have looked at refusing before
	t.answerRotations(nil, err)
	if t.o.GroupDone != nil {
		t.o.GroupDone()
	}
	timer := time.NewTimer(retryAfter)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.room:
	case <-t.failed:
	case <-t.ending:
	}
	return true
}

// syncBeforeWait is for SyncEvery: what is in the log must not wait for its sync as long as
// the log waits. An error stays with the log, and ends the wait.
func (t *Tree) syncBeforeWait() {
	if t.sync.timer != nil {
		_ = t.log.Sync()
	}
}

// complete tells the outcome of an entry, once.
func complete(e *wal.Entry, err error) {
	if done := e.Done; done != nil {
		e.Done = nil
		done(err)
	}
}

// commit carries a group through write, sync, memtable and completions. With
// refused not nil there was no place for it.
func (t *Tree) commit(g wal.Group, refused error) {
	lazy := t.o.Sync.lazy
	if lazy && refused == nil {
		t.show(g, func(e *wal.Entry) bool { return !e.Sync && !e.Applied })
		t.completeAll(g, false, nil)
	}
	if !defences.GroupVisible && !lazy && refused == nil {
		t.show(g, func(*wal.Entry) bool { return true })
	}
	err := refused
	if err == nil {
		for err = t.persist(g); t.waitForSpace(&g, err); {
			err = t.persist(g)
		}
	}
	if err == nil {
		err = t.failure() // of something else meanwhile
	}
	if err != nil && (lazy || t.log.Err() != nil || !vfs.Lacking(err)) && defences.FailedSync {
		// What was accepted under a lazy policy cannot be refused any more; and
		// nothing may follow a failed sync.
		err = t.fail(err)
		if refused == nil {
			err = fmt.Errorf("%w: %w", ErrUncertain, err)
		}
	}
	if err == nil {
		t.show(g, func(e *wal.Entry) bool { return !lazy || e.Sync })
	}
	if !lazy || refused != nil {
		t.completeAll(g, false, err)
	}
	t.completeAll(g, true, err) // last, since ApplySync is a barrier
	if t.o.GroupDone != nil && len(g.Entries) > 0 {
		t.o.GroupDone()
	}
}

// completeRest completes what is left of the last group.
func (t *Tree) completeRest(err error) {
	g := t.queue.Taken()
	for i := range g.Entries {
		complete(&g.Entries[i], err)
	}
}

// completeAll completes the entries that wait for a sync whatever the policy, or
// the others.
func (t *Tree) completeAll(g wal.Group, sync bool, err error) {
	for i := range g.Entries {
		if g.Entries[i].Sync == sync {
			complete(&g.Entries[i], err)
		}
	}
}

// persist writes the group and syncs it if anything asks for that.
func (t *Tree) persist(g wal.Group) error {
	if len(g.Bytes) > wal.GroupHeaderBytes {
		err := t.append(g.Bytes)
		if errors.Is(err, ErrNoSpace) && t.lendRoom() {
			err = t.append(g.Bytes)
		}
		if err != nil {
			return err
		}
		t.stats.groups.Add(1)
		t.stats.logBytes.Add(uint64(len(g.Bytes)))
		t.stats.batches.Add(uint64(len(g.Entries)))
	}
	due := !t.o.Sync.lazy || slices.ContainsFunc(g.Entries, func(e wal.Entry) bool { return e.Sync })
	if t.sync.due.Swap(false) {
		t.sync.armed, due = false, true
	}
	if due && t.log.Unsynced() {
		if err := t.log.Sync(); err != nil {
			return err
		}
		t.stats.syncs.Add(1)
	}
	if t.sync.timer != nil && t.log.Unsynced() && !t.sync.armed {
		t.sync.armed = true
		t.sync.timer.Reset(t.o.Sync.every)
	}
	return nil
}

// append writes a group to the log. When the segment in use, one of the first, has no room
// for it, it becomes the first one of a larger segment, and the memtable goes on.
func (t *Tree) append(group []byte) error {
	if t.log.Segment() == 0 || t.log.Fits(len(group)) {
		return t.log.Write(group)
	}
	before := t.log.Bytes()
	if err := t.rotateLog(group); err != nil {
		if t.log.Err() == nil {
			t.log.Outgrow() // as far as the volume allows
			return t.log.Write(group)
		}
		return err
	}
	m := t.active.Load()
	m.segments++
	m.logged += before
	kick(t.prepareKick)
	return nil
}

// show joins the records of the chosen entries into the active memtable, in
// order, and sets their Newer.
func (t *Tree) show(g wal.Group, chosen func(*wal.Entry) bool) {
	last := len(g.Entries) // lazy writers have mostly shown their records themselves
	for last > 0 && !chosen(&g.Entries[last-1]) {
		last--
	}
	m, v := t.active.Load(), t.acquire(0)
	defer t.release(v, 0)
	b := g.Bytes[wal.GroupHeaderBytes:]
	for i := range last {
		if i%PrefetchTokens == 0 && last > 1 {
			t.prefetchEntries(v, g.Entries[i:min(last, i+PrefetchTokens)], chosen)
		}
		e := &g.Entries[i]
		take := chosen(e)
		for j := range e.Batch {
			r, n, err := base.DecodeRecord(b)
			if err != nil {
				panic(fmt.Sprintf("lsm: a record in the log's buffer: %v", err))
			}
			b = b[n:]
			if !take {
				continue
			}
			r.Exact = e.Batch[j].Exact
			inActive := m.Apply(&r)
			t.shown(&r)
			e.Batch[j].Newer = v.newer(t, &r, inActive)
		}
	}
}

// prefetchEntries prefetches the first record of each chosen entry.
func (t *Tree) prefetchEntries(v *version, entries []wal.Entry, chosen func(*wal.Entry) bool) {
	tokens := make([]uint64, 0, PrefetchTokens)
	for i := range entries {
		if e := &entries[i]; chosen(e) && len(e.Batch) > 0 {
			tokens = append(tokens, e.Batch[0].Token)
		}
	}
	t.prefetch(v.mems[:1], tokens)
}

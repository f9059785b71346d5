package lsm

import (
	"errors"
	"slices"
	"time"

	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/internal/wal"
)

// Under a lazy policy, which is SyncEvery or SyncNever, a write is acknowledged once it is in the log's
// buffer and in the memtable. The log follows behind. It cannot refuse what was acknowledged, so on a full
// volume it waits. Only ApplySync waits for the disk.

// lingerFor is how long a busy log collects records that nobody waits for, to save system calls.
// The odd nanoseconds keep it apart from the other timers of a simulation.
const lingerFor = 2*time.Millisecond + 13*time.Nanosecond

// applyAsync returns when the batch is in the buffer and visible. It waits only while the buffer is full.
func (t *Tree) applyAsync(batch []Record, w *writeWaiter) error {
	for {
		if t.logBlocked.Load() {
			return t.logFullError()
		}
		err := t.appendAsync(batch)
		if !errors.Is(err, ErrOverloaded) {
			return err
		}
		t.waitForBuffer(w)
		if err := t.checkHeadroom(batch); err != nil {
			return err
		}
	}
}

// appendAsync hands a batch to the log and publishes it at once, on the writer's goroutine.
//
// Invariant: the memtable is entered before the batch is in the buffer, so that
// the batch goes to this memtable's segments or to later ones, never to earlier
// ones, which are released sooner.
func (t *Tree) appendAsync(batch []Record) error {
	m := t.beginMemtableWrite()
	err := t.queue.Append(wal.Entry{Batch: batch, Applied: true})
	if err == nil && len(batch) > 0 {
		t.publishBatch(m, batch)
	}
	t.endMemtableWrite(m)
	return err
}

// publishBatch joins a batch into m, which its writer has entered, and sets the records' Newer.
func (t *Tree) publishBatch(m *memTable, batch []Record) {
	slot := int(batch[0].Token % readSlots)
	v := t.acquireVersion(slot)
	if v == nil {
		return // The tree was closed meanwhile, and its log has the batch.
	}
	for i := range batch {
		r := &batch[i]
		inActive := m.Apply(r)
		t.notifyPublished(r)
		r.Newer = v.findNewerDot(t, r, inActive)
	}
	t.releaseVersion(v, slot)
}

// beginMemtableWrite announces a writer to the active memtable, which is not flushed until the writer has left.
func (t *Tree) beginMemtableWrite() *memTable {
	for {
		m := t.active.Load()
		open := m.BeginWrite()
		if open {
			return m
		}
		t.endMemtableWrite(m) // It was sealed meanwhile.
	}
}

// endMemtableWrite ends what enter began. The last writer of a sealed memtable wakes flushLoop.
func (t *Tree) endMemtableWrite(m *memTable) {
	last := m.EndWrite()
	if last {
		wake(t.flushSignal)
	}
}

// awaitAsyncGroup returns when a group is worth a write, or logLoop has something else to look at.
func (t *Tree) awaitAsyncGroup(linger *time.Timer) {
	if t.closing.Load() {
		return
	}
	// The timer of SyncEvery is started by a write. Until it runs, lingering would delay the sync.
	delaysSync := t.sync.timer != nil && !t.sync.armed
	if !t.severalWriters || delaysSync {
		t.queue.Wait(!t.severalWriters)
		return
	}
	linger.Reset(lingerFor)
	t.queue.WaitForBatch()
	linger.Stop()
}

// commitAsync commits the next group under a lazy policy. An error that waiting does not cure ends
// all writing, since the group has records that were acknowledged.
func (t *Tree) commitAsync() (committed bool) {
	err := t.retryUntilSpace(&wal.Group{}, t.prepareAsyncGroup)
	g := t.takeGroup()
	committed = len(g.Entries) > 0
	attempted := err == nil
	if attempted {
		t.publishEntries(g, isSubmitted)
		completeEach(g, notBarrier, nil)
		err = t.retryUntilSpace(&g, func() error { return t.persist(g) })
	}
	if err == nil {
		err = t.failure() // Something else may have failed meanwhile.
	}
	if err == nil {
		t.publishDurable(g, isBarrier)
	} else {
		err = t.failGroup(err, attempted)
	}
	t.completeGroup(g, err)
	return committed
}

// isSubmitted reports whether an entry is of Submit, which leaves publishing to the log and needs no sync.
func isSubmitted(e *wal.Entry) bool { return !e.Sync && !e.Applied }

// prepareAsyncGroup prepares the memtable and the reserve for the next group, or says why there is no space.
// It does not look at the group: the memtable has those records already, and more come while it is written.
func (t *Tree) prepareAsyncGroup() error {
	err := t.prepareMemtable()
	if err != nil || t.closing.Load() {
		return err
	}
	err = t.ensureReserveCovers(t.largestMemtableSize()) // Writers may have overfilled a memtable that is sealed by now.
	if err != nil && !t.space.refusingPuts.Load() {
		t.awaitSpaceCheck() // With less spare space than at the last look, writers get less far ahead.
		err = t.ensureReserveCovers(t.largestMemtableSize())
	}
	if t.space.refusingPuts.Load() {
		return nil // Values are refused already, and what still comes frees space.
	}
	return err
}

// syncIfDue syncs the log if an entry of g or the timer of SyncEvery asks for that. It starts the
// timer for what stays unsynced.
func (t *Tree) syncIfDue(g wal.Group) error {
	asked := slices.ContainsFunc(g.Entries, func(e wal.Entry) bool { return e.Sync })
	expired := t.sync.due.Swap(false)
	if expired {
		t.sync.armed = false
	}
	if asked || expired {
		if err := t.syncLog(); err != nil {
			return err
		}
	}
	timerIdle := t.sync.timer != nil && !t.sync.armed
	if timerIdle && t.log.Unsynced() {
		t.sync.armed = true
		t.sync.timer.Reset(t.o.Sync.every)
	}
	return nil
}

// retryUntilSpace repeats step while that fails for lack of space, and has new writes refused meanwhile.
// g is the group that step writes. Close ends the wait, but only after one step that knows of it, since
// a closing tree needs neither a new segment nor a larger reserve.
func (t *Tree) retryUntilSpace(g *wal.Group, step func() error) error {
	for {
		lastTry := t.closing.Load()
		err := step()
		mustWait := t.isTemporaryShortage(err) && t.failure() == nil && !lastTry
		if mustWait != t.logBlocked.Load() {
			if mustWait {
				t.reportShortage("group of the log", err)
			}
			t.logBlocked.Store(mustWait)
		}
		if !mustWait {
			return err
		}
		t.waitForSpace(g, err)
	}
}

// waitForSpace waits until there may be space again. All who wait for the log get an error first, and
// their entries are taken out of g and of the buffer. Those that were acknowledged stay.
func (t *Tree) waitForSpace(g *wal.Group, cause error) {
	t.syncBeforeWait()
	for _, e := range append(g.DropUnacknowledged(), t.queue.DropUnacknowledged()...) {
		completeEntry(&e, t.logFullError())
	}
	// A writer may have looked at refusing just before it was set, and parked since. So each wait unparks.
	t.queue.Unpark()
	t.answerRotations(nil, cause)
	if t.o.GroupDone != nil {
		t.o.GroupDone()
	}
	timer := time.NewTimer(retryAfter)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.flushEnded:
	case <-t.failed:
	case <-t.closeStarted:
	}
}

// syncBeforeWait keeps the promise of SyncEvery when logLoop is about to wait for an unknown time.
// An error stays with the log, and ends the wait.
func (t *Tree) syncBeforeWait() {
	if t.sync.timer != nil {
		_ = t.log.Sync()
	}
}

// Under a lazy policy a writer inserts its records into the memtable itself, and the
// log goroutine may write them only after that memtable was sealed. Such records,
// called strays, land in a later segment than their memtable's. They outlive its flush,
// and Open replays them. That is harmless, since joins are idempotent, unless the
// tombstone that superseded them was purged or their range was dropped meanwhile.
//
// Invariant I5: a key is not purged, nor a range dropped, while the log may hold
// strays of a table that has it.

// currentStrayLimit returns the number of the last memtable whose segments may hold strays of the
// memtables that have no writers left. Those writers have submitted all their records,
// and the log goroutine writes them within one more rotation.
func (t *Tree) currentStrayLimit() uint64 {
	if !t.o.Sync.async || !defences.PurgeStrays {
		return 0
	}
	return t.active.Load().number + 1
}

// mayHaveStrays reports whether the log may hold strays of records in the table.
func (f *tableFile) mayHaveStrays() bool { return f.strayLimit > f.t.flushed.Load() }

func (r *run) mayHaveStrays() bool { return slices.ContainsFunc(r.files, (*tableFile).mayHaveStrays) }

// maxStrayLimit returns the highest strays value of the tables in runs.
func maxStrayLimit(runs []*run) (last uint64) {
	for _, r := range runs {
		for _, f := range r.files {
			last = max(last, f.strayLimit)
		}
	}
	return last
}

// flushAndReleaseLog is like Flush, but also clears the log of strays written before the call.
// It is for those who only free space.
func (t *Tree) flushAndReleaseLog() error {
	err := t.flushAll(&rotationRequest{lowPriority: true})
	for last := t.currentStrayLimit(); err == nil && t.flushed.Load() < last; {
		err = t.flushAll(&rotationRequest{lowPriority: true, force: true})
	}
	return err
}

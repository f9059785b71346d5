package lsm

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/invariants"
	work "example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/internal/wal"
	"example.com/kvstore/lsm/vfs"
)

// The log commits batches in groups, so that one write and one sync serve all writers that have come
// since the last. The policy decides the order of the steps:
//
//	SyncAlways             write, sync, publish in the memtable, complete    commitSynced
//	SyncEvery, SyncNever   publish, complete, write, sync when that is due   commitAsync, in lazy.go
//
// The functions of this file run on logLoop, or on a lone writer that stands in for it: see lead.

// A syncTimer tells logLoop when SyncEvery asks for a sync.
type syncTimer struct {
	timer *time.Timer // nil unless the policy is SyncEvery
	armed bool
	due   atomic.Bool // set by the timer
}

// logLoop commits one group after the other, until Close or a failure. It owns the log's Writer and
// the active memtable's place in the log, except while a lone writer stands in for it.
func (t *Tree) logLoop() {
	defer t.background.Done()
	linger := stoppedTimer(t.queue.Signal)
	var yields groupYields
	for {
		if t.o.Sync.async {
			t.awaitAsyncGroup(linger)
		} else {
			t.awaitSyncedGroup(&yields)
		}
		// Close shuts the queue before it sets closing. So a group that is taken after
		// closing was seen, and is empty, proves that nothing is left.
		closing := t.closing.Load()
		committed := t.commitNext()
		drained := closing && !committed
		if drained || t.failure() != nil {
			break
		}
	}
	t.closeLog()
}

// groupYields are the two ways in which logLoop steps back. Each is left out while it costs too much.
type groupYields struct{ goroutines, threads work.Courtesy }

// awaitSyncedGroup returns when a group is worth a sync, or logLoop has something else to look at.
func (t *Tree) awaitSyncedGroup(yields *groupYields) {
	if !t.closing.Load() {
		t.queue.Wait(!t.severalWriters)
	}
	if !t.severalWriters {
		return
	}
	// The writers that the last group woke are about to submit again. If they run first, one sync
	// serves them all. Threads and processes that share the core often add to the group too.
	yields.goroutines.Yield()
	yields.goroutines.Yield()
	if t.unauditedFS() == vfs.OS {
		yields.threads.Offer(work.YieldThread)
	}
}

// closeLog closes the log, and answers all who still wait for logLoop.
func (t *Tree) closeLog() {
	if t.failure() == nil {
		t.beginLastFlush()
	}
	// Nothing is appended any more, since Close and fail shut the queue first.
	// Only a failure leaves entries in it.
	t.queue.Take()
	t.completeRemaining(t.failure())
	if t.sync.timer != nil {
		t.sync.timer.Stop()
	}
	err := t.log.Close()
	if err != nil && t.failure() == nil {
		t.fail(err)
	}
	t.mu.Lock()
	t.mu.logDone = true
	t.mu.Unlock()
	reason := t.failure()
	if reason == nil {
		reason = ErrClosed
	}
	t.answerRotations(nil, reason)
}

// commitNext commits what was submitted since the last call, and reports whether there was anything.
func (t *Tree) commitNext() (committed bool) {
	t.updateWriteRate()
	if t.o.Sync.async {
		committed = t.commitAsync()
	} else {
		committed = t.commitSynced()
	}
	t.noteLogBytes()
	return committed
}

// commitSynced commits the next group under SyncAlways. Nobody sees a record, or is told that it
// is written, before it is durable. So a group that finds no space can simply be refused.
func (t *Tree) commitSynced() (committed bool) {
	err := t.prepareMemtable()
	g := t.takeGroup()
	if err == nil {
		err = t.growReserveForGroup(&g)
	}
	attempted := err == nil
	if attempted {
		if !defences.GroupVisible {
			t.publishDurable(g, everyEntry)
		}
		err = t.persist(g)
	}
	if err == nil {
		err = t.failure() // Something else may have failed meanwhile.
	}
	switch {
	case err == nil:
		t.publishDurable(g, everyEntry)
	case t.isTemporaryShortage(err):
		// The writers may try again.
	default:
		err = t.failGroup(err, attempted)
	}
	t.completeGroup(g, err)
	return len(g.Entries) > 0
}

// prepareMemtable rotates the active memtable if that is due. An error says why no group can be written now.
func (t *Tree) prepareMemtable() error {
	err := t.rotateIfDue()
	if t.isReserveLow(t.activeSize()) {
		wake(t.prepareSignal)
	}
	return err
}

// takeGroup takes all that was submitted. The group is valid until the next call.
func (t *Tree) takeGroup() wal.Group {
	g := t.queue.Take()
	t.severalWriters = len(g.Entries) > 1
	return g
}

// growReserveForGroup grows the reserve, so that the memtable can still be flushed once it has g. If there is no
// space for that, it lets only deletes and the node's own state pass, since these are needed to free some.
func (t *Tree) growReserveForGroup(g *wal.Group) error {
	err := t.ensureReserveCovers(t.activeSize() + int64(len(g.Bytes)))
	if err == nil || t.space.refusingPuts.Load() {
		return nil // While space is tight, checkHeadroom has refused the values already, but for a few that are owed.
	}
	wake(t.space.checkSignal)
	if storesUserValue(g) {
		return err
	}
	return nil
}

func storesUserValue(g *wal.Group) bool {
	for i := range g.Entries {
		batch := g.Entries[i].Batch
		for j := range batch {
			if batch[j].Kind != Tombstone && batch[j].Token < FirstSystemToken {
				return true
			}
		}
	}
	return false
}

// activeSize is the size of the active memtable, with all that was logged so far.
func (t *Tree) activeSize() int64 {
	t.noteLogBytes()
	return t.active.Load().size()
}

// noteLogBytes tells other goroutines, which may not ask the log, how much of it belongs to the active memtable.
func (t *Tree) noteLogBytes() {
	m := t.active.Load()
	m.logBytes.Store(m.earlierLogBytes + t.log.Bytes())
}

// persist writes the group, and syncs the log if the policy or one of the entries asks for that.
func (t *Tree) persist(g wal.Group) error {
	if len(g.Bytes) > wal.GroupHeaderBytes {
		if err := t.writeGroup(g); err != nil {
			return err
		}
	}
	if t.o.Sync.async {
		return t.syncIfDue(g)
	}
	return t.syncLog()
}

// writeGroup writes a group that has records. On a full volume it borrows from the headroom of merges, and then
// from the reserve.
func (t *Tree) writeGroup(g wal.Group) error {
	err := t.appendToLog(g.Bytes)
	if errors.Is(err, ErrNoSpace) {
		lent := t.lendHeadroom()
		if lent {
			err = t.appendToLog(g.Bytes)
		}
	}
	// Values are refused instead, unless a lazy policy has acknowledged them.
	if errors.Is(err, ErrNoSpace) && (t.o.Sync.async || !storesUserValue(&g)) {
		lent := t.lendReserve(int64(len(g.Bytes)))
		if lent {
			err = t.appendToLog(g.Bytes)
		}
	}
	// At Close, acknowledged records have no later chance, and count for more than any room that is kept.
	if errors.Is(err, ErrNoSpace) && t.o.Sync.async && t.closing.Load() {
		err = t.withReservedSpace(func() error { return t.appendToLog(g.Bytes) })
	}
	if err != nil {
		return err
	}
	t.stats.groups.Add(1)
	t.stats.logBytes.Add(uint64(len(g.Bytes)))
	t.stats.batches.Add(uint64(len(g.Entries)))
	return nil
}

// appendToLog writes a group to the log. The first segments are small, so a group may not fit. It then
// begins a larger segment, and the memtable goes on. It also begins the next segment if the present one
// was made without space and cannot grow, while the next one has space.
func (t *Tree) appendToLog(group []byte) error {
	if t.log.Segment() == 0 {
		return t.log.Write(group)
	}
	if t.log.Fits(len(group)) {
		err := t.log.Write(group)
		if !errors.Is(err, ErrNoSpace) || !t.log.NextHasSpace(len(group)) {
			return err
		}
	}
	before := t.log.Bytes()
	if err := t.rotateLog(group); err != nil {
		if t.log.Err() != nil {
			return err
		}
		// There is no space for another segment, so this one grows as far as the volume allows.
		t.log.ExtendCapacity()
		return t.log.Write(group)
	}
	m := t.active.Load()
	m.segments++
	m.earlierLogBytes += before
	wake(t.prepareSignal)
	return nil
}

// syncLog makes all that was written durable.
func (t *Tree) syncLog() error {
	if !t.log.Unsynced() {
		return nil
	}
	if err := t.log.Sync(); err != nil {
		return err
	}
	t.stats.syncs.Add(1)
	return nil
}

// isTemporaryShortage reports whether err is a lack of space, descriptors or memory that has left the log intact.
func (t *Tree) isTemporaryShortage(err error) bool { return vfs.Lacking(err) && t.log.Err() == nil }

// failGroup ends all writing for cause, and gives the error for the group's writers. Nothing may follow
// a failed sync, since the kernel may have dropped the pages. If the write was attempted, the group
// may be in the log all the same.
func (t *Tree) failGroup(cause error, attempted bool) error {
	if !defences.FailedSync {
		return cause
	}
	err := t.fail(cause)
	if attempted {
		return fmt.Errorf("%w: %w", ErrUncertain, err)
	}
	return err
}

func everyEntry(*wal.Entry) bool { return true }

// publishDurable is publish for entries that nobody may see before they are durable.
func (t *Tree) publishDurable(g wal.Group, chosen func(*wal.Entry) bool) {
	if invariants.Enabled {
		t.checkDurable(g, chosen)
	}
	t.publishEntries(g, chosen)
}

// publishEntries joins the records of the chosen entries into the active memtable, in order, and sets their
// Newer. It reads keys and values from the log's buffer, since a caller of Submit may have reused its own.
func (t *Tree) publishEntries(g wal.Group, chosen func(*wal.Entry) bool) {
	// Lazy writers have mostly published their records themselves, which then need no decoding.
	entries := g.Entries
	for len(entries) > 0 && !chosen(&entries[len(entries)-1]) {
		entries = entries[:len(entries)-1]
	}
	m := t.active.Load()
	v := t.acquireVersion(0)
	defer t.releaseVersion(v, 0)
	encoded := g.Bytes[wal.GroupHeaderBytes:]
	for i := range entries {
		if i%PrefetchTokens == 0 && len(entries) > 1 {
			t.prefetchEntries(v, entries[i:min(len(entries), i+PrefetchTokens)], chosen)
		}
		e := &entries[i]
		wanted := chosen(e)
		for j := range e.Batch {
			r, size, err := base.DecodeRecord(encoded)
			if err != nil {
				panic(fmt.Sprintf("lsm: a record in the log's buffer: %v", err))
			}
			encoded = encoded[size:]
			if wanted {
				r.Exact = e.Batch[j].Exact
				inActive := m.Apply(&r)
				t.notifyPublished(&r)
				e.Batch[j].Newer = v.findNewerDot(t, &r, inActive)
			}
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

// completeGroup tells the outcome to all writers of g that still wait. Those of ApplySync come last,
// because that call is a barrier: when it returns, all earlier batches have their outcome.
func (t *Tree) completeGroup(g wal.Group, err error) {
	completeEach(g, notBarrier, err)
	completeEach(g, isBarrier, err)
	if t.o.GroupDone != nil && len(g.Entries) > 0 {
		t.o.GroupDone()
	}
}

func isBarrier(e *wal.Entry) bool  { return e.Sync }
func notBarrier(e *wal.Entry) bool { return !e.Sync }

// completeRemaining completes what is left of the last group that was taken.
func (t *Tree) completeRemaining(err error) { completeEach(t.queue.LastTaken(), everyEntry, err) }

func completeEach(g wal.Group, chosen func(*wal.Entry) bool, err error) {
	for i := range g.Entries {
		if chosen(&g.Entries[i]) {
			completeEntry(&g.Entries[i], err)
		}
	}
}

// completeEntry tells the outcome of an entry, unless it has one.
func completeEntry(e *wal.Entry, err error) {
	if done := e.Done; done != nil {
		e.Done = nil
		done(err)
	}
}

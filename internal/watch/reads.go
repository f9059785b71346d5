package watch

import (
	"context"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/coord/siblings"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

const (
	// maxReadKeys is the maximum number of keys that a feed reads at a time. It equals a scan page, so that reads
	// keep pace with listings.
	maxReadKeys = owner.PageRecords
	// maxReadBytes limits the estimated size of the keys and values that a feed reads at a time.
	maxReadBytes = owner.PageBytes
	// smallBatchKeys is the number of keys that are read at a time if the values are large or of unknown size.
	smallBatchKeys = 128
	maxWeight      = maxReadBytes / smallBatchKeys
)

// A ReadResult is a record together with the time at which its expiry was evaluated. The record's value is shared
// and must not be modified.
type ReadResult struct {
	Record replica.Record
	At     time.Time
}

// unreadWrites describes the writes that the cached state of a dirty entry may be missing.
type unreadWrites struct {
	// since is a lower bound on the time at which any of the missing writes was acknowledged.
	since instant
	// reported is the union of the versions that owners have reported. The entry stays dirty until a read includes
	// them all.
	reported vclock.History
	// mustRead is set if the key must be read whatever its version, for example after its TTL has passed. Any read
	// that starts later clears it.
	mustRead bool
}

// noteReportLocked records that an owner has stored the writes in history, and schedules a read of key if the feed
// lacks them. If history is nil, the key is always read. The since argument is a lower bound on when the writes
// were stored.
func (f *feed) noteReportLocked(key string, history *vclock.History, since, now instant) {
	e := f.entries.find(key)
	if e == nil {
		e = f.addEntryLocked(key, false)
	}
	if f.ended == nil {
		e.weight = maxWeight
		f.markDirtyLocked(e, history, since, now)
	}
}

// addEntryLocked creates the entry for a new key, which came from a listing if listed is true. The feed may end as
// a result, if it exceeds the memory limit.
func (f *feed) addEntryLocked(key string, listed bool) *entry {
	// Set queued temporarily, so that chargeMemoryLocked does not drop the new entry to free memory.
	e := &entry{key: key, queued: true}
	if f.ended == nil {
		f.entries.add(e, listed)
		f.chargeMemoryLocked(e.size())
	}
	e.queued = false
	return e
}

// markDirtyLocked marks e as dirty and schedules a read, unless e's state already covers history. See
// noteReportLocked for the arguments.
func (f *feed) markDirtyLocked(e *entry, history *vclock.History, since, now instant) {
	e.reportedAt = now
	if history != nil && e.history().Covers(*history) {
		return
	}
	if f.dirty == nil {
		f.dirty = map[*entry]*unreadWrites{}
	}
	g := f.dirty[e]
	if g == nil {
		g = &unreadWrites{since: since}
		f.dirty[e] = g
	}
	g.since = max(min(since, g.since), e.readAt)
	e.reports++
	f.quietUntil = 0
	if history == nil {
		g.mustRead = true
	} else {
		g.reported = g.reported.Join(*history)
	}
	f.queueReadLocked(e)
}

func (f *feed) queueReadLocked(e *entry) {
	if !e.queued {
		e.queued = true
		f.readQueue = append(f.readQueue, e)
	}
	if !f.reading {
		f.reading = f.hub.startTask(f.readQueuedKeys)
	}
}

// readQueuedKeys reads queued keys until none are left. At most one goroutine per feed runs it, so the reads of a
// key are sequential and the key's state never goes back in time.
func (f *feed) readQueuedKeys() {
	h := f.hub
	for more := true; more && h.reading.LockBefore(h.life.Context(), run.Forever) == nil; {
		h.mu.Lock()
		b := newReadBatch(f.takeReadBatchLocked())
		h.mu.Unlock()
		// Evaluate expiry at the time before the read. A value whose deadline passes during the read may have been
		// renewed without the read seeing it.
		began := h.now()
		at := h.cluster.AgreedTime()
		got := make([]coord.Found, len(b.keys))
		h.coord.GetMany(h.life.Context(), b.keys, f.level, coord.Unpacked, got, b.failed)
		h.reading.Unlock()

		h.mu.Lock()
		changed := false
		f.readErr = nil
		for i := 0; i < len(b.entries) && f.ended == nil; i++ {
			e := b.entries[i]
			if b.failed[i] != nil {
				// The entry stays dirty, so the next tick retries the read.
				f.readErr = b.failed[i]
				e.queued = false
				continue
			}
			changed = f.storeStateLocked(e, ReadResult{got[i].Record, h.expiryCheckTime(&got[i].Record, at)}) || changed
			f.finishReadLocked(e, began, e.reports != b.reports[i])
		}
		if changed {
			f.announceChangesLocked(h.now())
		}
		f.wakeStartingWatchersLocked()
		more = len(f.readQueue) > 0
		if !more {
			f.reading = false
			f.readQueue = nil
		}
		h.mu.Unlock()
	}
}

// expiryCheckTime returns the time at which to evaluate the expiry of r, which is normally the start of the read.
// If a slow read finds a sibling written after its start, the time of that write is used. Otherwise the watch could
// show the sibling together with a value that had expired before the sibling existed.
func (h *Hub) expiryCheckTime(r *replica.Record, began time.Time) time.Time {
	if !r.Causal {
		return began
	}
	written := vclock.StampTime(r.Dot.Stamp)
	if written.Before(began) {
		return began
	}
	return run.Earlier(written, h.cluster.AgreedTime())
}

// takeReadBatchLocked removes the next batch of entries from the read queue and returns it.
func (f *feed) takeReadBatchLocked() (batch []*entry) {
	n := 0
	for size := 0; n < min(len(f.readQueue), maxReadKeys) && size < maxReadBytes; n++ {
		size += int(f.readQueue[n].weight)
	}
	batch = f.readQueue[:n:n]
	f.readQueue = f.readQueue[n:]
	f.resumeListingsLocked()
	return batch
}

// A readBatch holds the entries of one multi-key read, with each entry's report count at the start of the read.
type readBatch struct {
	entries []*entry
	keys    []string
	reports []uint32
	failed  []error
}

func newReadBatch(entries []*entry) readBatch {
	b := readBatch{entries, make([]string, len(entries)), make([]uint32, len(entries)), make([]error, len(entries))}
	for i, e := range entries {
		b.keys[i] = e.key
		b.reports[i] = e.reports
	}
	return b
}

// storeStateLocked sets the state of e from a read, and reports whether the change is visible to watchers.
func (f *feed) storeStateLocked(e *entry, r ReadResult) (changed bool) {
	old := e.state.Load()
	size := e.size()
	// An expired value stays expired even if the clocks are set back. A changed record is evaluated at the new
	// time, as in a normal read.
	unchanged := old != nil && old.Value.Record.Same(r.Record)
	if unchanged && r.At.Before(old.Value.At) {
		r.At = old.Value.At
	}
	s, expires := stateOf(e.key, r)
	if s.Hash == 0 {
		s.Deadline = expiredAt(old, r)
	}
	e.state.Store(s)
	expiresFirst := f.hub.mu.expiring.set(f, e, expires)
	if expiresFirst {
		f.hub.alarm.Set()
	}
	if s.Hash == 0 {
		f.dead++
	}
	changed = (old == nil && s.Hash != 0) || (old != nil && old.Hash != s.Hash)
	if changed {
		f.logChangeLocked(e)
	}
	f.chargeMemoryLocked(e.size() - size)
	return changed
}

// stateOf builds a key's State from the live values in r. It also returns their earliest expiry time, or 0 if none
// expires.
func stateOf(key string, r ReadResult) (s *State[ReadResult], expires int64) {
	// Fast path: most records have a single value without expiry, and need not be decoded.
	alive := []vclock.Sibling{{Dot: r.Record.Dot}}
	if rec := &r.Record; !rec.Found() || rec.Causal || rec.Tombstone || rec.Deadline != 0 || rec.Dot.Strong() {
		set, _ := rec.Set() // The read has already validated the record.
		alive = siblings.Alive(set, r.At)
	}
	s = &State[ReadResult]{Key: key, Deadline: siblings.LastDeadline(alive), Value: r}
	for _, v := range alive {
		s.Hash += run.Mix(run.Mix(run.Mix(ring.Token(key)^v.Dot.Stamp)^v.Dot.Actor) ^ uint64(v.Deadline))
		if v.Deadline != 0 && (expires == 0 || v.Deadline < expires) {
			expires = v.Deadline
		}
	}
	if len(alive) > 0 {
		s.Hash = max(s.Hash, 1)
	}
	return s, expires
}

// expiredAt returns the time at which a key's value expired, or 0 if the value was deleted. It needs the old state
// because the new record may not show the difference: a strong call deletes a value that it finds expired, and
// compaction purges expired values.
func expiredAt(old *State[ReadResult], r ReadResult) int64 {
	set, _ := r.Record.Set()
	gone := r.At
	if len(set.Siblings) > 0 {
		newest := paxos.VisibleSibling(set.Siblings[0])
		if !newest.Tombstone {
			return vclock.Expiry(newest.Deadline)
		}
		if paxos.IsExpiry(set.Siblings[0]) {
			// The node that found the value expired may have a faster clock, so cap the result at the time of the read.
			if old != nil && old.Deadline != 0 {
				return min(old.Deadline, r.At.UnixMilli())
			}
			return r.At.UnixMilli()
		}
		if !newest.Dot.IsZero() {
			// A zero dot marks a Paxos no-op on an absent key, which has no deletion time.
			gone = vclock.StampTime(newest.Dot.Stamp)
		}
	}
	if old == nil || old.Deadline > gone.UnixMilli() {
		return 0
	}
	return old.Deadline
}

// finishReadLocked marks e as clean if the finished read included all the writes that owners have reported.
// Otherwise e stays dirty and is read again at every tick (rule: watch-cover).
//
// Waiting for another report would not be safe. A second owner could store the write, complete its quorum, and
// become unreachable before reporting it.
func (f *feed) finishReadLocked(e *entry, readStart instant, reportedMeanwhile bool) {
	e.queued = false
	e.readAt = readStart
	if f.ended != nil {
		return
	}
	// g is not nil: only dirty entries are read, and only this function marks them clean.
	g := f.dirty[e]
	g.since = max(g.since, readStart)
	g.mustRead = g.mustRead && reportedMeanwhile
	switch {
	case !g.mustRead && (e.history().Covers(g.reported) || (!defences.WatchCover && !reportedMeanwhile)):
		delete(f.dirty, e)
		if len(f.dirty) == 0 {
			f.dirty = nil // Go maps do not shrink, so release the memory.
		}
	case reportedMeanwhile:
		f.queueReadLocked(e)
	}
}

// rereadDirtyLocked schedules another read of each dirty entry that is not already queued.
func (f *feed) rereadDirtyLocked() {
	var idle []*entry
	for e := range f.dirty {
		if !e.queued {
			idle = append(idle, e)
		}
	}
	slices.SortFunc(idle, func(a, b *entry) int { return strings.Compare(a.key, b.key) })
	for _, e := range idle {
		f.queueReadLocked(e)
	}
	if len(idle) > 0 && !f.readingAllOwners && f.readErr == nil {
		f.readingAllOwners = f.hub.startTask(func() { f.readFromAllOwners(idle) })
	}
}

// readFromAllOwners reads the keys at level All, so that read repair replicates writes that only a minority has. A
// reported write that even this read does not find has been purged or lost, and the feed stops waiting for it.
func (f *feed) readFromAllOwners(entries []*entry) {
	h := f.hub
	for batch := range slices.Chunk(entries, smallBatchKeys) {
		h.mu.Lock()
		b := newReadBatch(batch)
		h.mu.Unlock()
		ctx, cancel := context.WithTimeout(h.life.Context(), StaleAfter)
		got := make([]coord.Found, len(b.keys))
		h.coord.GetMany(ctx, b.keys, coord.All, coord.Unpacked, got, b.failed)
		cancel()
		h.mu.Lock()
		for i, e := range batch {
			if g := f.dirty[e]; g != nil && b.failed[i] == nil && e.reports == b.reports[i] {
				g.reported = historyOf(got[i].Record)
			}
		}
		over := f.ended != nil
		h.mu.Unlock()
		if over || !slices.Contains(b.failed, nil) {
			break
		}
	}
	h.mu.Lock()
	f.readingAllOwners = false
	h.mu.Unlock()
}

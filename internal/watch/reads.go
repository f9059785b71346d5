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
	// A feed reads up to maxReadKeys keys and maxReadBytes at a time. That is a page of a scan, so the
	// reads of a first state keep pace with its listings.
	maxReadKeys, maxReadBytes = owner.PageRecords, owner.PageBytes
	// smallBatchKeys are read at a time if the values are large, or their sizes unknown.
	smallBatchKeys = 128
	maxWeight      = maxReadBytes / smallBatchKeys
)

// A Read is a record, with the time by which its deadlines were judged. Its value is shared.
type Read struct {
	Record replica.Record
	At     time.Time
}

// A unreadWrites is what the state of an open entry may lack: writes that were acknowledged after since.
type unreadWrites struct {
	since    instant
	reported vclock.History // which a read has to cover
	mustRead bool           // there is a report without a history, which any later read answers
}

// noteReportLocked takes in that an owner has stored the writes of a history, which it had not yet by
// the instant since. Without a history the key is read whatever the feed has.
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

// addEntryLocked makes the entry of a new key, which was listed or else reported. That may end the feed.
func (f *feed) addEntryLocked(key string, listed bool) *entry {
	e := &entry{key: key, queued: true} // so that it is not forgotten to make room
	if f.ended == nil {
		f.entries.add(e, listed)
		f.chargeMemoryLocked(e.size())
	}
	e.queued = false
	return e
}

// markDirtyLocked is reportLocked for a key that has its entry.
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
	e.reports = e.reports + 1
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
		e.queued, f.unread = true, append(f.unread, e)
	}
	if !f.reading {
		f.reading = f.hub.startTask(f.readQueuedKeys)
	}
}

// readQueuedKeys reads the reported keys until none is left. A feed has one such goroutine at most, so the
// reads of a key follow each other, and its state never goes back.
func (f *feed) readQueuedKeys() {
	h := f.hub
	for more := true; more && h.reading.LockBefore(h.life.Context(), run.Forever) == nil; {
		h.mu.Lock()
		b := newReadBatch(f.takeUnreadLocked())
		h.mu.Unlock()
		// Deadlines are judged by the time before the read. One that passes during it may have been
		// put off by then.
		began := h.now()
		at := h.cluster.AgreedTime()
		got := make([]coord.Found, len(b.keys))
		h.coord.GetMany(h.life.Context(), b.keys, f.level, coord.Apart, got, b.failed)
		h.reading.Unlock()

		h.mu.Lock()
		changed := false
		f.readErr = nil
		for i := 0; i < len(b.entries) && f.ended == nil; i++ {
			e := b.entries[i]
			if b.failed[i] != nil { // the next tick tries again
				f.readErr = b.failed[i]
				e.queued = false
				continue
			}
			changed = f.storeStateLocked(e, Read{got[i].Record, h.expiryCheckTime(&got[i].Record, at)}) || changed
			f.finishReadLocked(e, began, e.reports != b.reports[i])
		}
		if changed {
			f.announceChangesLocked(h.now())
		}
		f.wakeStartingWatchersLocked()
		more = len(f.unread) > 0
		if !more {
			f.reading = false
			f.unread = nil
		}
		h.mu.Unlock()
	}
}

// expiryCheckTime gives the time by which the deadlines of a record are judged, whose read began at a time. A slow read may find
// a sibling that was written later, and what had expired by then has never stood beside that one.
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

// takeUnreadLocked gives the entries of the next read.
func (f *feed) takeUnreadLocked() (batch []*entry) {
	n := 0
	for size := 0; n < min(len(f.unread), maxReadKeys) && size < maxReadBytes; n++ {
		size += int(f.unread[n].weight)
	}
	batch = f.unread[:n:n]
	f.unread = f.unread[n:]
	f.resumeListingsLocked()
	return batch
}

// A readBatch is the entries of one read, with the count of each one's reports when it began.
type readBatch struct {
	entries []*entry
	keys    []string
	reports []uint32
	failed  []error
}

func newReadBatch(entries []*entry) readBatch {
	b := readBatch{entries, make([]string, len(entries)), make([]uint32, len(entries)), make([]error, len(entries))}
	for i, e := range entries {
		b.keys[i], b.reports[i] = e.key, e.reports
	}
	return b
}

// storeStateLocked makes a read the state of an entry, and reports whether watchers see a difference.
func (f *feed) storeStateLocked(e *entry, r Read) (changed bool) {
	old := e.state.Load()
	size := e.size()
	// What has expired stays so if the clocks are set back. A record that has changed is judged anew, as a read would.
	unchanged := old != nil && old.Value.Record.Same(r.Record)
	if unchanged && r.At.Before(old.Value.At) {
		r.At = old.Value.At
	}
	s, expires := stateOf(e.key, r)
	if s.Hash == 0 {
		s.Deadline = expiredAt(old, r)
	}
	e.state.Store(s)
	if f.hub.mu.expiring.set(f, e, expires) {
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

// stateOf sums up the values of a read that are alive. It also gives the first of their deadlines.
func stateOf(key string, r Read) (s *State[Read], expires int64) {
	alive := []vclock.Sibling{{Dot: r.Record.Dot}} // most records are one lasting value, and need no set
	if rec := &r.Record; !rec.Found() || rec.Causal || rec.Tombstone || rec.Deadline != 0 || rec.Dot.Strong() {
		set, _ := rec.Set() // the read has decoded it
		alive = siblings.Alive(set, r.At)
	}
	s = &State[Read]{Key: key, Deadline: siblings.LastDeadline(alive), Value: r}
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

// expiredAt gives the deadline at which a key without a value has lost it, or 0 if it was deleted. The
// read may no longer tell: a strong call deletes a value that it finds expired, and a purge drops it.
func expiredAt(old *State[Read], r Read) int64 {
	set, _ := r.Record.Set()
	gone := r.At
	if len(set.Siblings) > 0 {
		newest := paxos.Shown(set.Siblings[0])
		if !newest.Tombstone {
			return vclock.Expiry(newest.Deadline)
		}
		if paxos.IsExpiry(set.Siblings[0]) { // The clock that has judged the value may be ahead of this node's.
			if old != nil && old.Deadline != 0 {
				return min(old.Deadline, r.At.UnixMilli())
			}
			return r.At.UnixMilli()
		}
		if !newest.Dot.IsZero() { // a zero dot is the seal of nothing
			gone = vclock.StampTime(newest.Dot.Stamp)
		}
	}
	if old == nil || old.Deadline > gone.UnixMilli() {
		return 0
	}
	return old.Deadline
}

// finishReadLocked closes an entry if the read that began at an instant has answered its reports. A
// write that the read did not find may yet be acknowledged without another word from the owners
// that can be heard, so the entry stays open and is read at each tick (rule: watch-cover).
func (f *feed) finishReadLocked(e *entry, began instant, reportedMeanwhile bool) {
	e.queued = false
	e.readAt = began
	if f.ended != nil {
		return
	}
	g := f.dirty[e] // only this closes an entry, and only open ones are read
	g.since = max(g.since, began)
	g.mustRead = g.mustRead && reportedMeanwhile
	switch {
	case !g.mustRead && (e.history().Covers(g.reported) || (!defences.WatchCover && !reportedMeanwhile)):
		delete(f.dirty, e)
		if len(f.dirty) == 0 {
			f.dirty = nil // maps do not shrink
		}
	case reportedMeanwhile:
		f.queueReadLocked(e)
	}
}

// rereadDirtyLocked has the open entries read again that no read is coming for.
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

// readFromAllOwners reads keys at all their owners, which spreads what only a few had. A report that even this
// read does not cover was of a copy that has since been purged or lost, and is forgotten.
func (f *feed) readFromAllOwners(entries []*entry) {
	h := f.hub
	for batch := range slices.Chunk(entries, smallBatchKeys) {
		h.mu.Lock()
		b := newReadBatch(batch)
		h.mu.Unlock()
		ctx, cancel := context.WithTimeout(h.life.Context(), StaleAfter)
		got := make([]coord.Found, len(b.keys))
		h.coord.GetMany(ctx, b.keys, coord.All, coord.Apart, got, b.failed)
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

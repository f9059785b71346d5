package watch

import (
	"container/heap"
	"context"
	"slices"
	"strings"
	"time"

	"example.com/kvstore/internal/coord"
	"example.com/kvstore/internal/defences"
	"example.com/kvstore/internal/owner"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/internal/siblings"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

const (
	// A feed reads up to readKeys keys and readBytes at a time. That is a page of a scan, so the
	// reads of a first state keep pace with its listings.
	readKeys, readBytes = owner.PageRecords, owner.PageBytes
	// fewKeys are read at a time if the values are large, or their sizes unknown.
	fewKeys   = 128
	maxWeight = readBytes / fewKeys
)

// A Read is a record, with the time by which its deadlines were judged. Its value is shared.
type Read struct {
	Record replica.Record
	At     time.Time
}

// reportLocked takes in that an owner has stored the writes of a history, which it had not yet by
// the instant since. Without a history the key is read whatever the feed has.
func (f *feed) reportLocked(key string, history *vclock.History, since, now instant) {
	e := f.entries[key]
	if e == nil {
		e = f.addLocked(key)
	}
	if f.ended == nil {
		e.weight = maxWeight
		f.openLocked(e, history, since, now)
	}
}

// addLocked makes the entry of a new key. That may end the feed.
func (f *feed) addLocked(key string) *entry {
	e := &entry{key: key, feed: f, queued: true} // so that it is not forgotten to make room
	if f.ended == nil {
		f.entries[key], f.arrived = e, append(f.arrived, e)
		f.growLocked(e.size())
	}
	e.queued = false
	return e
}

// openLocked is reportLocked for a key that has its entry.
func (f *feed) openLocked(e *entry, history *vclock.History, since, now instant) {
	e.mentioned = now
	if history != nil && e.history.Covers(*history) {
		return
	}
	if _, open := f.open[e]; open {
		since = min(since, e.since)
	} else if f.open == nil {
		f.open = map[*entry]struct{}{}
	}
	f.open[e], f.quietUntil = struct{}{}, 0
	e.since, e.reports = max(since, e.readAt), e.reports+1
	if history == nil {
		e.blind = true
	} else {
		e.reported = e.reported.Join(*history)
	}
	f.queueLocked(e)
}

func (f *feed) queueLocked(e *entry) {
	if !e.queued {
		e.queued, f.unread = true, append(f.unread, e)
	}
	if !f.reading {
		f.reading = f.hub.start(f.read)
	}
}

// read reads the reported keys until none is left. A feed has one such goroutine at most, so the
// reads of a key follow each other, and its state never goes back.
func (f *feed) read() {
	h := f.hub
	for more := true; more && h.reading.LockBefore(h.life.Context(), run.Forever) == nil; {
		h.mu.Lock()
		b := batchOf(f.takeUnreadLocked())
		h.mu.Unlock()
		// Deadlines are judged by the time before the read. One that passes during it may have been
		// put off by then.
		began, at := h.now(), h.cluster.Time()
		got := h.coord.GetMany(h.life.Context(), b.keys, f.level, b.failed)
		h.reading.Unlock()

		h.mu.Lock()
		changed := false
		f.failure = nil
		for i := 0; i < len(b.entries) && f.ended == nil; i++ {
			e := b.entries[i]
			if b.failed[i] != nil { // the next tick tries again
				f.failure, e.queued = b.failed[i], false
				continue
			}
			changed = f.storeLocked(e, Read{got[i].Record, at}) || changed
			f.answerLocked(e, began, e.reports != b.reports[i])
		}
		if changed {
			f.announceLocked(h.now())
		}
		f.hurryLocked()
		more = len(f.unread) > 0
		if !more {
			f.reading, f.unread = false, nil
		}
		h.mu.Unlock()
	}
}

// takeUnreadLocked gives the entries of the next read.
func (f *feed) takeUnreadLocked() (some []*entry) {
	n := 0
	for size := 0; n < min(len(f.unread), readKeys) && size < readBytes; n++ {
		size += int(f.unread[n].weight)
	}
	some, f.unread = f.unread[:n:n], f.unread[n:]
	f.resumeListingsLocked()
	return some
}

// A batch is the entries of one read, with the count of each one's reports when it began.
type batch struct {
	entries []*entry
	keys    []string
	reports []uint64
	failed  []error
}

func batchOf(entries []*entry) batch {
	b := batch{entries, make([]string, len(entries)), make([]uint64, len(entries)), make([]error, len(entries))}
	for i, e := range entries {
		b.keys[i], b.reports[i] = e.key, e.reports
	}
	return b
}

// storeLocked makes a read the state of an entry, and reports whether watchers see a difference.
func (f *feed) storeLocked(e *entry, r Read) (changed bool) {
	old, size := e.state.Load(), e.size()
	if old != nil && r.At.Before(old.Value.At) { // what has expired stays so if the clock is set back
		r.At = old.Value.At
	}
	set, _ := r.Record.Set() // the read has decoded it
	s, expires := stateOf(e.key, set, r)
	if s.Hash == 0 {
		s.Deadline = expiredAt(old, set, r.At)
	}
	e.state.Store(s)
	e.history = set.History
	if f.hub.mu.expiring.set(e, expires) {
		f.hub.alarm.Set()
	}
	if s.Hash == 0 {
		f.dead++
	}
	changed = old == nil && s.Hash != 0 || old != nil && old.Hash != s.Hash
	if changed {
		f.logLocked(e)
	}
	f.growLocked(e.size() - size)
	return changed
}

// stateOf sums up the values that are alive in a set. It also gives the first of their deadlines.
func stateOf(key string, set vclock.Set, r Read) (s *State[Read], expires int64) {
	alive := siblings.Alive(set, r.At)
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
// set may no longer tell: a strong call deletes a value that it finds expired, and a purge drops it.
func expiredAt(old *State[Read], set vclock.Set, now time.Time) int64 {
	gone := now
	if len(set.Siblings) > 0 {
		newest := paxos.Shown(set.Siblings[0])
		if !newest.Tombstone {
			return vclock.Expiry(newest.Deadline)
		}
		if !newest.Dot.IsZero() && !paxos.IsExpiry(set.Siblings[0]) { // a zero dot is the seal of nothing
			gone = vclock.StampTime(newest.Dot.Stamp)
		}
	}
	if old == nil || old.Deadline > gone.UnixMilli() {
		return 0
	}
	return old.Deadline
}

// answerLocked closes an entry if the read that began at an instant has answered its reports. A
// write that the read did not find may yet be acknowledged without another word from the owners
// that can be heard, so the entry stays open and is read at each tick (rule: watch-cover).
func (f *feed) answerLocked(e *entry, began instant, reportedMeanwhile bool) {
	e.queued, e.readAt, e.since = false, began, max(e.since, began)
	e.blind = e.blind && reportedMeanwhile
	switch {
	case f.ended != nil:
	case !e.blind && (e.history.Covers(e.reported) || !defences.WatchCover && !reportedMeanwhile):
		e.reported = vclock.History{}
		delete(f.open, e)
		if len(f.open) == 0 {
			f.open = nil // maps do not shrink
		}
	case reportedMeanwhile:
		f.queueLocked(e)
	}
}

// rereadLocked has the open entries read again that no read is coming for.
func (f *feed) rereadLocked() {
	var idle []*entry
	for e := range f.open {
		if !e.queued {
			idle = append(idle, e)
		}
	}
	slices.SortFunc(idle, func(a, b *entry) int { return strings.Compare(a.key, b.key) })
	for _, e := range idle {
		f.queueLocked(e)
	}
	if len(idle) > 0 && !f.settling && f.failure == nil {
		f.settling = f.hub.start(func() { f.settle(idle) })
	}
}

// settle reads keys at all their owners, which spreads what only a few had. A report that even this
// read does not cover was of a copy that has since been purged or lost, and is forgotten.
func (f *feed) settle(entries []*entry) {
	h := f.hub
	for some := range slices.Chunk(entries, fewKeys) {
		h.mu.Lock()
		b := batchOf(some)
		h.mu.Unlock()
		ctx, cancel := context.WithTimeout(h.life.Context(), StaleAfter)
		got := h.coord.GetMany(ctx, b.keys, coord.All, b.failed)
		cancel()
		h.mu.Lock()
		for i, e := range some {
			if _, open := f.open[e]; open && b.failed[i] == nil && e.reports == b.reports[i] {
				e.reported = historyOf(got[i].Record)
			}
		}
		over := f.ended != nil
		h.mu.Unlock()
		if over || !slices.Contains(b.failed, nil) {
			break
		}
	}
	h.mu.Lock()
	f.settling = false
	h.mu.Unlock()
}

// expireLocked has the keys read whose first deadline has passed, since it may have been put off
// (rule: watch-renewal). It tells how long the next one has, up to a tick.
func (h *Hub) expireLocked(now instant) time.Duration {
	for len(h.mu.expiring) > 0 {
		e, at := h.mu.expiring[0], h.cluster.Time()
		left := time.UnixMilli(e.expires).Sub(at)
		if left > 0 {
			return min(left, tick)
		}
		h.mu.expiring.set(e, 0)
		if !defences.WatchRenewal && e.feed.storeLocked(e, Read{e.state.Load().Value.Record, at}) {
			e.feed.announceLocked(now)
		}
		e.feed.reportLocked(e.key, nil, now+left, now)
	}
	return tick
}

// deadlines is a heap of the entries that will expire.
type deadlines []*entry

// set gives an entry a deadline, or none if that is 0. It reports whether that is now the first.
func (d *deadlines) set(e *entry, expires int64) (first bool) {
	if e.heapIndex > 0 {
		heap.Remove(d, e.heapIndex-1)
	}
	e.expires = expires
	if expires != 0 {
		heap.Push(d, e)
	}
	return e.heapIndex == 1
}

func (d deadlines) Len() int           { return len(d) }
func (d deadlines) Less(i, j int) bool { return d[i].expires < d[j].expires }

func (d deadlines) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].heapIndex, d[j].heapIndex = i+1, j+1
}

func (d *deadlines) Push(e any) {
	*d = append(*d, e.(*entry))
	e.(*entry).heapIndex = len(*d)
}

func (d *deadlines) Pop() any {
	last := len(*d) - 1
	e := (*d)[last]
	e.heapIndex = 0
	*d = slices.Delete(*d, last, last+1)
	return e
}

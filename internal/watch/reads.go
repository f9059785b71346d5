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

// A gap is what the state of an open entry may lack: writes that were acknowledged after since.
type gap struct {
	since    instant
	reported vclock.History // which a read has to cover
	blind    bool           // there is a report without a history, which any later read answers
}

// reportLocked takes in that an owner has stored the writes of a history, which it had not yet by
// the instant since. Without a history the key is read whatever the feed has.
func (f *feed) reportLocked(key string, history *vclock.History, since, now instant) {
	e := f.entries.find(key)
	if e == nil {
		e = f.addLocked(key, false)
	}
	if f.ended == nil {
		e.weight = maxWeight
		f.openLocked(e, history, since, now)
	}
}

// addLocked makes the entry of a new key, which was listed or else reported. That may end the feed.
func (f *feed) addLocked(key string, listed bool) *entry {
	e := &entry{key: key, queued: true} // so that it is not forgotten to make room
	if f.ended == nil {
		f.entries.add(e, listed)
		f.growLocked(e.size())
	}
	e.queued = false
	return e
}

// openLocked is reportLocked for a key that has its entry.
func (f *feed) openLocked(e *entry, history *vclock.History, since, now instant) {
	e.mentioned = now
	if history != nil && e.history().Covers(*history) {
		return
	}
	if f.open == nil {
		f.open = map[*entry]*gap{}
	}
	g := f.open[e]
	if g == nil {
		g = &gap{since: since}
		f.open[e] = g
	}
	g.since = max(min(since, g.since), e.readAt)
	e.reports = e.reports + 1
	f.quietUntil = 0
	if history == nil {
		g.blind = true
	} else {
		g.reported = g.reported.Join(*history)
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
		began := h.now()
		at := h.cluster.AgreedTime()
		got := make([]coord.Found, len(b.keys))
		h.coord.GetMany(h.life.Context(), b.keys, f.level, coord.Apart, got, b.failed)
		h.reading.Unlock()

		h.mu.Lock()
		changed := false
		f.failure = nil
		for i := 0; i < len(b.entries) && f.ended == nil; i++ {
			e := b.entries[i]
			if b.failed[i] != nil { // the next tick tries again
				f.failure = b.failed[i]
				e.queued = false
				continue
			}
			changed = f.storeLocked(e, Read{got[i].Record, h.judgedAt(&got[i].Record, at)}) || changed
			f.answerLocked(e, began, e.reports != b.reports[i])
		}
		if changed {
			f.announceLocked(h.now())
		}
		f.hurryLocked()
		more = len(f.unread) > 0
		if !more {
			f.reading = false
			f.unread = nil
		}
		h.mu.Unlock()
	}
}

// judgedAt gives the time by which the deadlines of a record are judged, whose read began at a time. A slow read may find
// a sibling that was written later, and what had expired by then has never stood beside that one.
func (h *Hub) judgedAt(r *replica.Record, began time.Time) time.Time {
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
func (f *feed) takeUnreadLocked() (some []*entry) {
	n := 0
	for size := 0; n < min(len(f.unread), readKeys) && size < readBytes; n++ {
		size += int(f.unread[n].weight)
	}
	some = f.unread[:n:n]
	f.unread = f.unread[n:]
	f.resumeListingsLocked()
	return some
}

// A batch is the entries of one read, with the count of each one's reports when it began.
type batch struct {
	entries []*entry
	keys    []string
	reports []uint32
	failed  []error
}

func batchOf(entries []*entry) batch {
	b := batch{entries, make([]string, len(entries)), make([]uint32, len(entries)), make([]error, len(entries))}
	for i, e := range entries {
		b.keys[i], b.reports[i] = e.key, e.reports
	}
	return b
}

// storeLocked makes a read the state of an entry, and reports whether watchers see a difference.
func (f *feed) storeLocked(e *entry, r Read) (changed bool) {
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
		f.logLocked(e)
	}
	f.growLocked(e.size() - size)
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

// answerLocked closes an entry if the read that began at an instant has answered its reports. A
// write that the read did not find may yet be acknowledged without another word from the owners
// that can be heard, so the entry stays open and is read at each tick (rule: watch-cover).
func (f *feed) answerLocked(e *entry, began instant, reportedMeanwhile bool) {
	e.queued = false
	e.readAt = began
	if f.ended != nil {
		return
	}
	g := f.open[e] // only this closes an entry, and only open ones are read
	g.since = max(g.since, began)
	g.blind = g.blind && reportedMeanwhile
	switch {
	case !g.blind && (e.history().Covers(g.reported) || (!defences.WatchCover && !reportedMeanwhile)):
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
		got := make([]coord.Found, len(b.keys))
		h.coord.GetMany(ctx, b.keys, coord.All, coord.Apart, got, b.failed)
		cancel()
		h.mu.Lock()
		for i, e := range some {
			if g := f.open[e]; g != nil && b.failed[i] == nil && e.reports == b.reports[i] {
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
	f.settling = false
	h.mu.Unlock()
}

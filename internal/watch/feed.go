package watch

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/wording"
)

const (
	// A watcher may lag behind by minLogLength changes before it has to compare all keys, or by one for
	// each logLengthDivisor keys if that is more: a large state takes long to tell, and changes meanwhile.
	minLogLength, logLengthDivisor = 4096, 4
	// deadKeyRetention is how long a key without a value is remembered after it was last reported, so that
	// the reports of other owners cost no read.
	deadKeyRetention = 3 * time.Second
	// About so much memory is taken by a feed, and by an entry beside its key and value.
	feedBytes, entryBytes = 600, 350
	// evictionFactor is how many times larger a feed must be than another one to end for its sake.
	evictionFactor = 2
	// After a change a feed leaves its watchers alone for notifyPausePerWatcher for each of them, if that comes
	// to minNotifyPause, and for a tick at most. notifyPausePerWatcher is about what it costs to tell a watcher over
	// the network, so the watchers of a feed that rests take about one processor at most.
	notifyPausePerWatcher, minNotifyPause = 25 * time.Microsecond, 5 * time.Millisecond
)

// A feed is this node's copy of the keys that match a filter. Hub.mu guards it.
type feed struct {
	// quietUntil is when a tick next has something to do. An idle feed skips most.
	quietUntil instant
	ended      error

	feedKey
	hub      *Hub
	id       uint64
	began    instant
	watchers []*Watcher
	bytes    int64

	entries  entrySet
	dead     int      // about how many entries have no value
	log      []*entry // the latest changes, of which logged were before
	logStart uint64
	// Watchers are given the first announced changes, and no more before pausedUntil unless a proof
	// needs them. resting says that a timer will announce the rest then.
	announced         uint64
	pausedUntil       instant
	announceScheduled bool

	plan    *quorumPlan
	sources []feedSource // one for each of plan.owners
	asOf    instant
	awaited instant // the start of the newest watcher, while asOf is before it

	// awaitingLoad says that no owner is listed until enough have confirmed the filter for a load.
	awaitingLoad bool
	// lastForgetAt is when a key was last forgotten that had been read. An older page may still have its value.
	lastForgetAt instant

	dirty            map[*entry]*unreadWrites
	unread           []*entry
	unreadTaken      chan struct{} // closed when some of the unread are taken; nil unless a listing waits
	reading          bool
	readingAllOwners bool
	readErr          error // of the last read
}

// findOrAddFeedLocked gives the feed of a subject, a new one if need be.
func (h *Hub) findOrAddFeedLocked(s feedKey, now instant) *feed {
	h.followEpochLocked()
	if f := h.mu.feeds[s]; f != nil {
		return f
	}
	f := &feed{feedKey: s, hub: h, id: h.nextSerialLocked(), began: now}
	h.mu.feeds[s], h.mu.all = f, append(h.mu.all, f)
	if len(h.mu.all) == 1 {
		h.alarm.Set()
	}
	f.chargeMemoryLocked(int64(feedBytes + len(s.Key)))
	if f.ended == nil && h.mu.view != nil {
		f.connectLocked()
	}
	return f
}

// endLocked gives the feed up. Its watchers, if there are any, end with err.
func (f *feed) endLocked(err error) {
	if f.ended != nil {
		return
	}
	h := f.hub
	for i := range f.sources {
		f.sources[i].link.removeFeedLocked(f)
	}
	for _, e := range f.entries.all() {
		h.mu.expiring.set(f, e, 0)
	}
	delete(h.mu.feeds, f.feedKey)
	h.mu.bytes -= f.bytes
	f.ended = err
	f.entries = entrySet{}
	f.log = nil
	f.dirty = nil
	f.unread = nil
	f.resumeListingsLocked()
	f.wakeWatchersLocked()
}

// chargeMemoryLocked counts memory. If there is too little, it ends this feed or a much larger one.
func (f *feed) chargeMemoryLocked(n int64) {
	h := f.hub
	f.bytes, h.mu.bytes = f.bytes+n, h.mu.bytes+n
	if n <= 0 || h.mu.bytes <= h.maxBytes {
		return
	}
	for _, other := range h.mu.all {
		other.forgetDeadKeysLocked(h.now())
	}
	for h.mu.bytes > h.maxBytes && f.ended == nil {
		victim := f.feedToEvictLocked()
		victim.endLocked(h.tooLargeError(victim.expectedBytesLocked()))
	}
}

// feedToEvictLocked gives the feed that has to end because f has grown: the largest, if that takes evictionFactor
// times what f needs. Feeds of a like size would else end each other in turn, as their watchers come back.
func (f *feed) feedToEvictLocked() *feed {
	victim := f
	threshold := evictionFactor * f.expectedBytesLocked()
	for _, other := range f.hub.mu.all {
		if other.ended == nil && other.bytes > threshold {
			victim = other
			threshold = other.bytes
		}
	}
	return victim
}

// expectedBytesLocked is the memory that the feed has, or will have when its listings have ended.
func (f *feed) expectedBytesLocked() int64 {
	need := f.bytes
	for i := range f.sources {
		need = max(need, f.sources[i].expectedBytes)
	}
	return need
}

// tooLargeError is the error of a feed that needs so many bytes.
func (h *Hub) tooLargeError(bytes int64) error {
	return wording.Errorf("%w: the watches of this node may hold %d bytes of keys and values together, and this one needs about %d or more; watch fewer keys, or raise {Options.WatchBytes|--watch-bytes}",
		errs.Overloaded, h.maxBytes, bytes)
}

// forgetDeadKeysLocked drops the keys without a value that nobody has mentioned after an instant.
func (f *feed) forgetDeadKeysLocked(before instant) {
	if f.dead == 0 {
		return
	}
	f.dead = 0
	f.entries.deleteFunc(func(e *entry) (forgotten bool) {
		switch {
		case e.hasValue():
			return false
		case f.dirty[e] != nil || e.queued || e.reportedAt > before:
			f.dead++
			return false
		}
		if e.readAt != 0 {
			f.lastForgetAt = f.hub.now()
		}
		f.chargeMemoryLocked(-e.size())
		return true
	})
}

// logChangeLocked notes a change for the watchers. A small feed keeps a short log, since comparing all
// its keys costs as little.
func (f *feed) logChangeLocked(e *entry) {
	if f.asOf == 0 { // no watcher has begun, and each begins with the whole state
		return
	}
	f.log = append(f.log, e)
	if keep := min(max(minLogLength, f.entries.len()/logLengthDivisor), 2*f.entries.len()); len(f.log) >= 2*keep {
		f.logStart += uint64(len(f.log) - keep)
		f.log = slices.Clone(f.log[len(f.log)-keep:])
	}
}

func (f *feed) wakeWatchersLocked() {
	for _, w := range f.watchers {
		w.wake()
	}
}

// announceChangesLocked wakes the watchers for a change, now or after the feed's rest.
func (f *feed) announceChangesLocked(now instant) {
	switch {
	case f.announceScheduled:
	case now < f.pausedUntil:
		f.announceScheduled = f.hub.startTask(func() {
			f.hub.life.Pause(f.pausedUntil - now) // which does not change meanwhile
			f.hub.mu.Lock()
			defer f.hub.mu.Unlock()
			f.announceScheduled = false
			f.announceChangesLocked(f.pausedUntil)
		})
	default:
		f.announced = f.logStart + uint64(len(f.log))
		f.wakeWatchersLocked()
		if pause := notifyPausePerWatcher * time.Duration(len(f.watchers)); pause >= minNotifyPause {
			f.pausedUntil = now + min(pause, tick)
		}
	}
}

// tickLocked repeats what has failed, and wakes the watchers that have a proof or its lack to tell.
func (f *feed) tickLocked(now instant) {
	f.rereadDirtyLocked()
	if now/deadKeyRetention != (now-tick)/deadKeyRetention || f.entries.len() <= 1 {
		f.forgetDeadKeysLocked(now - deadKeyRetention)
	}
	quiet := len(f.dirty) == 0 && f.dead == 0
	for i := range f.sources {
		f.sources[i].listIfDueLocked(now)
		quiet = quiet && f.sources[i].listed
	}
	f.advanceAsOfLocked()
	for _, w := range f.watchers {
		if w.hasNewsLocked(now) {
			w.wake()
		}
		quiet = quiet && w.begun && !w.heartbeat && !w.stale
	}
	if quiet {
		f.quietUntil = f.asOf + StaleAfter - 2*tick
	}
}

package watch

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/wording"
)

const (
	// minLogLength is how many changes a watcher may fall behind before it needs a full snapshot. Small feeds allow
	// fewer: see logChangeLocked.
	minLogLength = 4096
	// logLengthDivisor lets a large feed log one change per logLengthDivisor keys. A large snapshot takes long to
	// deliver, and more changes accumulate in the meantime.
	logLengthDivisor = 4
	// deadKeyRetention is how long a key without a value is remembered after it was last reported. Reports of the
	// same delete from other owners then cause no further read.
	deadKeyRetention = 3 * time.Second
	// feedBytes is the approximate memory used by an empty feed.
	feedBytes = 600
	// entryBytes is the approximate memory used by an entry, excluding its key and value.
	entryBytes = 350
	// evictionFactor decides which feed ends when a growing feed exceeds the memory limit. Another feed is evicted
	// only if it is more than evictionFactor times as large.
	evictionFactor = 2
	// notifyPausePerWatcher rate-limits notifications: after a change, a feed pauses this long per watcher, up to
	// one tick in total. The value is about the CPU cost of notifying a remote watcher, so a busy feed uses about
	// one core at most.
	notifyPausePerWatcher = 25 * time.Microsecond
	// minNotifyPause is the shortest pause between notifications that is worth taking. Shorter pauses are skipped.
	minNotifyPause = 5 * time.Millisecond
)

// A feed is this node's cache of the keys that match a watch filter. It is guarded by Hub.mu.
type feed struct {
	// quietUntil is the time before which tickLocked has nothing to do. It lets an idle feed skip most ticks.
	quietUntil instant
	ended      error

	feedKey
	hub      *Hub
	id       uint64
	began    instant
	watchers []*Watcher
	bytes    int64

	entries entrySet
	dead    int // approximate number of entries without a value
	// log holds the most recently changed entries, oldest first.
	log []*entry
	// logStart is the sequence number of the change in log[0].
	logStart uint64
	// announced is the number of changes that watchers have been woken for. Later changes wait for the next
	// announcement, unless a CaughtUp or Stale event needs them sooner.
	announced uint64
	// pausedUntil is the earliest time at which watchers are woken for changes again.
	pausedUntil instant
	// announceScheduled is set while a timer is waiting to announce changes at pausedUntil.
	announceScheduled bool

	plan    *quorumPlan
	sources []feedSource // one for each of plan.owners
	// asOf is the time up to which the feed is known to reflect all acknowledged writes. It is 0 until the feed has
	// first caught up.
	asOf instant
	// newestWatcherStart is the start time of the newest watcher. It is reset to 0 after asOf has reached it.
	newestWatcherStart instant

	// awaitingLoad is set until a read quorum of owners has started to report the feed's changes. The initial scan
	// must not start earlier.
	awaitingLoad bool
	// lastForgetAt is when the feed last dropped a key that a read had found deleted. A scan page requested before
	// then may still contain the key's old value.
	lastForgetAt instant

	// dirty holds the keys for which an owner has reported a write that the feed has not yet seen in a read.
	dirty     map[*entry]*unreadWrites
	readQueue []*entry
	// readQueueAdvanced is closed when a batch is taken from readQueue. It is nil unless a scan is waiting for the
	// queue to shrink.
	readQueueAdvanced chan struct{}
	reading           bool
	readingAllOwners  bool
	readErr           error // error from the most recent batch of reads
}

// findOrAddFeedLocked returns the feed for a filter and level, creating it if necessary.
func (h *Hub) findOrAddFeedLocked(s feedKey, now instant) *feed {
	h.followEpochLocked()
	if f := h.mu.feeds[s]; f != nil {
		return f
	}
	f := &feed{feedKey: s, hub: h, id: h.nextSerialLocked(), began: now}
	h.mu.feeds[s] = f
	h.mu.all = append(h.mu.all, f)
	if len(h.mu.all) == 1 {
		h.alarm.Set()
	}
	f.chargeMemoryLocked(int64(feedBytes + len(s.Key)))
	if f.ended == nil && h.mu.view != nil {
		f.connectLocked()
	}
	return f
}

// endLocked shuts the feed down and frees its memory. Any remaining watchers fail with err.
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
	f.readQueue = nil
	f.resumeListingsLocked()
	f.wakeWatchersLocked()
}

// chargeMemoryLocked adds n bytes to the feed's memory usage. If the hub then exceeds its limit, it drops deleted
// keys, and if necessary ends this feed or a much larger feed.
func (f *feed) chargeMemoryLocked(n int64) {
	h := f.hub
	f.bytes += n
	h.mu.bytes += n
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

// feedToEvictLocked chooses the feed to end when f's growth exceeds the memory limit. It returns the largest feed
// if that uses more than evictionFactor times what f needs, and otherwise f. Without the factor, feeds of similar
// size would keep evicting each other as their watchers retried.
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

// expectedBytesLocked returns the feed's current memory usage, or the final size that a running scan predicts,
// whichever is larger.
func (f *feed) expectedBytesLocked() int64 {
	need := f.bytes
	for i := range f.sources {
		need = max(need, f.sources[i].expectedBytes)
	}
	return need
}

// tooLargeError returns the error for a feed that needs the given number of bytes and does not fit into memory.
func (h *Hub) tooLargeError(bytes int64) error {
	return wording.Errorf("%w: the watches of this node may hold %d bytes of keys and values together, and this one needs about %d or more; "+
		"watch fewer keys, or raise {Options.WatchBytes|--watch-bytes}",
		errs.Overloaded, h.maxBytes, bytes)
}

// forgetDeadKeysLocked drops the keys that have no value and have not been reported since the given time.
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

// logChangeLocked appends e to the change log that watchers follow, and trims the log. A small feed keeps a short
// log, because comparing all its keys is as cheap as replaying the log.
func (f *feed) logChangeLocked(e *entry) {
	if f.asOf == 0 {
		// No watcher has started yet, and each watcher starts with a full snapshot.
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

// announceChangesLocked wakes the watchers after a change. If notifications are paused, it schedules the wakeup for
// pausedUntil.
func (f *feed) announceChangesLocked(now instant) {
	switch {
	case f.announceScheduled:
	case now < f.pausedUntil:
		f.announceScheduled = f.hub.startTask(func() {
			// pausedUntil can be read without the lock, because it does not change while announceScheduled is set.
			f.hub.life.Pause(f.pausedUntil - now)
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

// tickLocked does the feed's periodic work. It retries failed reads and listings, and wakes the watchers that are
// due a CaughtUp or Stale event.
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
		if w.hasUpdateLocked(now) {
			w.wake()
		}
		quiet = quiet && w.begun && !w.heartbeat && !w.stale
	}
	if quiet {
		f.quietUntil = f.asOf + StaleAfter - 2*tick
	}
}

package watch

import (
	"slices"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/wording"
)

const (
	// A watcher may lag behind by logKeys changes before it has to compare all keys, or by one for
	// each logShare keys if that is more: a large state takes long to tell, and changes meanwhile.
	logKeys, logShare = 4096, 4
	// keepDead is how long a key without a value is remembered after it was last reported, so that
	// the reports of other owners cost no read.
	keepDead = 3 * time.Second
	// About so much memory is taken by a feed, and by an entry beside its key and value.
	feedBytes, entryBytes = 600, 350
	// yieldFactor is how many times larger a feed must be than another one to end for its sake.
	yieldFactor = 2
	// After a change a feed leaves its watchers alone for restEach for each of them, if that comes
	// to leastRest, and for a tick at most. restEach is about what it costs to tell a watcher over
	// the network, so the watchers of a feed that rests take about one processor at most.
	restEach, leastRest = 25 * time.Microsecond, 5 * time.Millisecond
)

// A feed is this node's copy of the keys that match a filter. Hub.mu guards it.
type feed struct {
	// quietUntil is when a tick next has something to do. An idle feed skips most.
	quietUntil instant
	ended      error

	subject
	hub      *Hub
	id       uint64
	began    instant
	watchers []*Watcher
	bytes    int64

	entries entries
	dead    int      // about how many entries have no value
	log     []*entry // the latest changes, of which logged were before
	logged  uint64
	// Watchers are given the first announced changes, and no more before restUntil unless a proof
	// needs them. resting says that a timer will announce the rest then.
	announced uint64
	restUntil instant
	resting   bool

	plan    *plan
	sources []source // one for each of plan.owners
	asOf    instant
	awaited instant // the start of the newest watcher, while asOf is before it

	// gathering says that no owner is listed until enough have confirmed the filter for a load.
	gathering bool
	// forgot is when a key was last forgotten that had been read. An older page may still have its value.
	forgot instant

	open     map[*entry]*gap
	unread   []*entry
	taken    chan struct{} // closed when some of the unread are taken; nil unless a listing waits
	reading  bool
	settling bool
	failure  error // of the last read
}

// feedLocked gives the feed of a subject, a new one if need be.
func (h *Hub) feedLocked(s subject, now instant) *feed {
	h.followEpochLocked()
	if f := h.mu.feeds[s]; f != nil {
		return f
	}
	f := &feed{subject: s, hub: h, id: h.nextSerialLocked(), began: now}
	h.mu.feeds[s], h.mu.all = f, append(h.mu.all, f)
	if len(h.mu.all) == 1 {
		h.alarm.Set()
	}
	f.growLocked(int64(feedBytes + len(s.Key)))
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
		f.sources[i].link.removeLocked(f)
	}
	for _, e := range f.entries.all() {
		h.mu.expiring.set(f, e, 0)
	}
	delete(h.mu.feeds, f.subject)
	h.mu.bytes -= f.bytes
	f.ended = err
	f.entries = entries{}
	f.log = nil
	f.open = nil
	f.unread = nil
	f.resumeListingsLocked()
	f.wakeLocked()
}

// growLocked counts memory. If there is too little, it ends this feed or a much larger one.
func (f *feed) growLocked(n int64) {
	h := f.hub
	f.bytes, h.mu.bytes = f.bytes+n, h.mu.bytes+n
	if n <= 0 || h.mu.bytes <= h.maxBytes {
		return
	}
	for _, other := range h.mu.all {
		other.forgetDeadLocked(h.now())
	}
	for h.mu.bytes > h.maxBytes && f.ended == nil {
		loser := f.loserLocked()
		loser.endLocked(h.tooLarge(loser.needLocked()))
	}
}

// loserLocked gives the feed that has to end because f has grown: the largest, if that takes yieldFactor
// times what f needs. Feeds of a like size would else end each other in turn, as their watchers come back.
func (f *feed) loserLocked() *feed {
	loser := f
	most := yieldFactor * f.needLocked()
	for _, other := range f.hub.mu.all {
		if other.ended == nil && other.bytes > most {
			loser = other
			most = other.bytes
		}
	}
	return loser
}

// needLocked is the memory that the feed has, or will have when its listings have ended.
func (f *feed) needLocked() int64 {
	need := f.bytes
	for i := range f.sources {
		need = max(need, f.sources[i].expected)
	}
	return need
}

// tooLarge is the error of a feed that needs so many bytes.
func (h *Hub) tooLarge(bytes int64) error {
	return wording.Errorf("%w: the watches of this node may hold %d bytes of keys and values together, and this one needs about %d or more; watch fewer keys, or raise {Options.WatchBytes|--watch-bytes}",
		errs.Overloaded, h.maxBytes, bytes)
}

// forgetDeadLocked drops the keys without a value that nobody has mentioned after an instant.
func (f *feed) forgetDeadLocked(before instant) {
	if f.dead == 0 {
		return
	}
	f.dead = 0
	f.entries.deleteFunc(func(e *entry) (forgotten bool) {
		switch {
		case e.alive():
			return false
		case f.open[e] != nil || e.queued || e.mentioned > before:
			f.dead++
			return false
		}
		if e.readAt != 0 {
			f.forgot = f.hub.now()
		}
		f.growLocked(-e.size())
		return true
	})
}

// logLocked notes a change for the watchers. A small feed keeps a short log, since comparing all
// its keys costs as little.
func (f *feed) logLocked(e *entry) {
	if f.asOf == 0 { // no watcher has begun, and each begins with the whole state
		return
	}
	f.log = append(f.log, e)
	if keep := min(max(logKeys, f.entries.len()/logShare), 2*f.entries.len()); len(f.log) >= 2*keep {
		f.logged += uint64(len(f.log) - keep)
		f.log = slices.Clone(f.log[len(f.log)-keep:])
	}
}

func (f *feed) wakeLocked() {
	for _, w := range f.watchers {
		w.wake()
	}
}

// announceLocked wakes the watchers for a change, now or after the feed's rest.
func (f *feed) announceLocked(now instant) {
	switch {
	case f.resting:
	case now < f.restUntil:
		f.resting = f.hub.start(func() {
			f.hub.life.Pause(f.restUntil - now) // which does not change meanwhile
			f.hub.mu.Lock()
			defer f.hub.mu.Unlock()
			f.resting = false
			f.announceLocked(f.restUntil)
		})
	default:
		f.announced = f.logged + uint64(len(f.log))
		f.wakeLocked()
		if rest := restEach * time.Duration(len(f.watchers)); rest >= leastRest {
			f.restUntil = now + min(rest, tick)
		}
	}
}

// tickLocked repeats what has failed, and wakes the watchers that have a proof or its lack to tell.
func (f *feed) tickLocked(now instant) {
	f.rereadLocked()
	if now/keepDead != (now-tick)/keepDead || f.entries.len() <= 1 {
		f.forgetDeadLocked(now - keepDead)
	}
	quiet := len(f.open) == 0 && f.dead == 0
	for i := range f.sources {
		f.sources[i].listIfDueLocked(now)
		quiet = quiet && f.sources[i].listed
	}
	f.advanceLocked()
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

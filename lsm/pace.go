package lsm

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/pace"
	work "example.com/kvstore/internal/base/run"
)

// Writers are throttled before they would stall, and compactions are paced so that they
// do not starve callers. Pressure measures the backlog of flushes and compactions, from
// 0 (none) to 1 (full):
//
//	memtables   from memorySoft to memoryHard of what all may hold
//	tables      compaction.Pressure: runs of a slice, waste
//
// Writers may then write as fast as memtables are flushed, times a factor that
// falls with the pressure; so they settle where the background keeps up.
const (
	memorySoft = 0.45
	memoryHard = 0.9

	throttleFrom = 1.25 // the factor as pressure begins
	throttleTo   = 0.1  // and at full pressure

	minPause = 500 * time.Microsecond // less is carried over: timers are no better
	maxPause = 10 * time.Millisecond  // of one write; beyond it the hard limits decide

	// Lazy writers run ahead of their rate by lazyPause, and then all pause once. Their writes take
	// microseconds, so with minPause one write in ten would pause.
	lazyPause = maxPause
	// maxBacklog bounds how far writers can be ahead of their rate. What they write beyond it is not charged.
	maxBacklog = lazyPause + maxPause

	recordBytes = 28 // of a record in the log, beside key and value, about

	regulateBytes = 256 << 10 // of the log, between looks at the pressure

	// With active writers and no pressure, background work is spread out to avoid
	// latency spikes. A compaction may read the debt, and at least minPaced bytes, in
	// paceTime, which is from minPaceTime to maxPaceTime. A flush takes up to maxFlushTime.
	minPaceTime  = 500 * time.Millisecond
	maxPaceTime  = 20 * time.Second
	minPaced     = 64 << 20
	maxFlushTime = 2 * time.Second
	// A flush that has minBreathingFlush or more also pauses while it sorts.
	minBreathingFlush = 200 * time.Millisecond

	minStaggered = 16 << 20 // see Options.Stagger

	// The sort of a flush that has time gets one part in sortShare of it.
	sortShare = 3

	// Busy writers that have been silent for less than writerGap are expected to go on.
	writerGap = 500 * time.Millisecond

	// A flush is to be done when the next memtable is filled so far.
	flushBy = 0.5
)

// A throttle limits a rate in bytes by assigning each write a time slot.
type throttle struct {
	rate atomic.Uint64 // bytes a second; 0: no limit
	free atomic.Int64  // when the next byte is due, nanoseconds
}

// reserve charges n bytes, and gives how far their writer is ahead of the rate.
func (h *throttle) reserve(now time.Duration, n int, rate uint64) time.Duration {
	cost := int64(float64(n) / float64(rate) * float64(time.Second))
	for {
		free := h.free.Load()
		// Unused time is not saved up, and the backlog is capped at maxBacklog.
		from := min(max(free, int64(now)), int64(now+maxBacklog))
		if h.free.CompareAndSwap(free, min(from+cost, int64(now+maxBacklog))) {
			return time.Duration(from) - now
		}
	}
}

// load is the state of throttling and pacing.
type load struct {
	writers  throttle
	unpaced  atomic.Int64  // bytes of Submit, which the log's goroutine waits for
	logged   uint64        // bytes of the log at the last look; owned by logLoop
	flushing atomic.Int64  // bytes of the memtable that is being flushed which have been
	rotated  time.Duration // when the active memtable began; owned by logLoop
	limit    int64         // the size at which it is full; likewise
	filled   atomic.Int64  // how long the last one took to fill, nanoseconds
	drain    atomic.Uint64 // bytes a second that flushes manage
	tables   atomic.Uint64 // pressure of the tables, the bits of a float64
	pending  atomic.Int64  // bytes that compactions not yet begun have to read
	reading  atomic.Int64  // and those that run
	waiting  debtClock     // of pending
	readers  readers
	courtesy work.Courtesy // of flushes and compactions
	// firstLimit is the limit after Open and after a rotation that was asked for: see stagger.
	firstLimit int64
}

// elapsed is the monotonic time since Open.
func (t *Tree) elapsed() time.Duration { return since(t.opened) }

// pressure is that of the tables.
func (t *Tree) pressure() float64 { return math.Float64frombits(t.load.tables.Load()) }

// slowDown makes the writer of n bytes wait, if writers are ahead of their rate by least or more.
func (t *Tree) slowDown(n int, least time.Duration) {
	rate := t.load.writers.rate.Load()
	if rate == 0 {
		return
	}
	ahead := t.load.writers.reserve(t.elapsed(), n, rate)
	if ahead < least {
		return
	}
	d := min(ahead, maxPause)
	t.stats.delays.Add(1)
	t.stats.delayed.Add(uint64(d))
	t.pause(d)
}

// pause waits, at most until Close.
func (t *Tree) pause(d time.Duration) {
	timer := time.NewTimer(d)
	select {
	case <-timer.C:
	case <-t.stopping:
	}
	timer.Stop()
}

// regulate sets the rate of writers by the pressure. It is called by logLoop before each group.
func (t *Tree) regulate() {
	t.gauge()
	logged := t.stats.logBytes.Load()
	if logged-t.load.logged < regulateBytes {
		return
	}
	t.noteLogged(logged - t.load.logged)
	t.load.logged = logged
	v := t.acquire(0)
	n := -t.load.flushing.Load()
	for _, m := range v.mems {
		n += m.Bytes()
	}
	t.release(v, 0)
	full := float64(n) / float64(t.o.MemtableBytes*int64(t.o.MaxMemtables))
	p := max((full-memorySoft)/(memoryHard-memorySoft), t.pressure())
	t.load.writers.rate.Store(admitted(p, t.load.drain.Load()))
	// Submit never waits, so logLoop waits in the place of its callers.
	unpaced := t.load.unpaced.Swap(0)
	if unpaced > 0 {
		t.slowDown(int(unpaced), minPause)
	}
}

// admitted is how many bytes a second may be written under pressure p when
// drain can be flushed; 0 is no limit.
func admitted(p float64, drain uint64) uint64 {
	if p <= 0 {
		return 0
	}
	return uint64(float64(drain) * (throttleFrom - min(p, 1)*(throttleFrom-throttleTo)))
}

// stagger draws the limit of the memtables that may begin together with those of other replicas.
func (t *Tree) stagger() {
	t.load.firstLimit = t.o.MemtableBytes
	if t.o.Stagger && t.o.MemtableBytes >= minStaggered {
		t.load.firstLimit -= int64(t.o.Random() % uint64(t.o.MemtableBytes/2))
	}
	t.load.limit = t.load.firstLimit
}

// limitNext sets the limit of a memtable that has just begun. Other replicas may have begun one
// too, unless the last was filled by writes since Open.
func (t *Tree) limitNext(full bool) {
	t.load.limit = t.load.firstLimit
	if full && t.stats.groups.Load() > 0 {
		t.load.limit = t.o.MemtableBytes
	}
}

// drained notes how long a flush of n bytes took.
func (t *Tree) drained(n int64, took time.Duration) {
	if n < t.o.MemtableBytes/4 || took <= 0 {
		return // too little to tell
	}
	now := uint64(float64(n) / took.Seconds())
	if before := t.load.drain.Load(); before > 0 {
		now = (now + before) / 2
	}
	t.load.drain.Store(now)
}

// paceTime is the time for what there is to compact. Writers that wait for syncs feel a compaction at
// each of their steps, so beside them it takes longer.
func (t *Tree) paceTime(leisure time.Duration) time.Duration {
	over := t.fillTime(leisure) * 3 / 4
	if !t.o.Sync.lazy {
		over *= 3
	}
	return min(max(over, minPaceTime), maxPaceTime)
}

// fillTime is the time in which a memtable fills: that of the last one, unless there is more
// leisure now.
func (t *Tree) fillTime(leisure time.Duration) time.Duration {
	return max(time.Duration(t.load.filled.Load()), leisure)
}

// lags reports whether the flush of m, with a fraction done, is behind the writers. It then
// does not yield: among many busy goroutines it would get a processor too seldom. Writers
// that are throttled leave enough, and the flush would take it from compactions.
func (t *Tree) lags(m *mem, part float64) bool {
	if t.load.writers.rate.Load() != 0 {
		return false
	}
	next := t.active.Load() // nil during recovery
	return next == nil || next.number > m.number+1 || float64(next.size()) > part*flushBy*float64(t.o.MemtableBytes)
}

// flushTime is the time over which a flush is spread. Writers that wait for syncs queue behind
// its writes at the disk, so beside them it takes longer.
func (t *Tree) flushTime() time.Duration {
	fill := t.fillTime(t.leisure())
	if t.o.Sync.lazy {
		return min(fill/8, maxFlushTime)
	}
	return min(fill/3, maxFlushTime)
}

// spread paces the flush of m, given its start time and the fraction done, and returns
// the length of the pause. It neither yields nor pauses if somebody waits for the flush, or another
// memtable does.
func (t *Tree) spread(m *mem, began time.Duration, part float64) time.Duration {
	if !t.unhurried(m) {
		return 0
	}
	t.load.courtesy.Yield()
	over := t.flushTime()
	ahead := time.Duration(part*float64(over)) - (t.elapsed() - began)
	if ahead < minPause {
		return 0
	}
	ahead = min(ahead, maxPause)
	t.pause(ahead)
	return ahead
}

// unhurried reports whether the flush of m may pause.
func (t *Tree) unhurried(m *mem) bool {
	return t.active.Load() != nil && !t.urgent(m) && !t.closing.Load() && t.newestSealed() == m
}

// urgent reports whether a caller waits for the flush of m. A drop or a survey only frees space,
// so it has time while that is not short and others write or read.
func (t *Tree) urgent(m *mem) bool {
	if m.awaited.Load() {
		return true
	}
	if !m.wanted.Load() {
		return false
	}
	return t.space.tight.Load() || (!t.hasWriters() && t.leisure() == 0)
}

// hasWriters reports whether somebody has written since the last rotation, or was busy just before it.
// The empty memtable alone proves little: a move ends with a new epoch, which holds writes up for a
// moment, and with a drop. A flush at full speed would then keep them from getting a processor.
func (t *Tree) hasWriters() bool {
	return t.active.Load().Count() > 0 || t.elapsed() < time.Duration(t.rest.busyUntil.Load())
}

// routineRest is how long a survey or a scrub pauses after it has worked for so long.
func (t *Tree) routineRest(worked time.Duration) time.Duration {
	if t.o.Rest != nil {
		return t.o.Rest(worked)
	}
	load := pace.Load{Callers: !t.rest.now.Load() || t.leisure() > 0}
	return pace.Decide(load, pace.Routine, 0).Rest(worked)
}

// surveyBreather pauses a survey of v. It does not while space is short, nor once a memtable of
// v is flushed, since v keeps that from being freed.
func (t *Tree) surveyBreather(v *version) *work.Breather {
	return work.NewBreather(func(worked time.Duration) time.Duration {
		if t.space.tight.Load() || v.mems[len(v.mems)-1].number <= t.flushed.Load() {
			return 0
		}
		return t.routineRest(worked)
	})
}

// sortBreather pauses the sort for the flush of m, while that has time.
func (t *Tree) sortBreather(m *mem) *work.Breather {
	return work.NewBreather(func(worked time.Duration) time.Duration {
		if !t.unhurried(m) || t.flushTime() < minBreathingFlush {
			return 0
		}
		return (sortShare - 1) * worked
	})
}

const (
	// A compaction is paced once it has read paceBytes, and until it has read as much with no writer at work.
	paceBytes = 512 << 10
	// stepBytes is what it reads between looks at the clock, in some 100 us. A call may have to wait
	// for that long at each of its own steps.
	stepBytes = 64 << 10
	// maxLate bounds the time that a compaction makes up for, as after a timer that was late.
	maxLate = time.Millisecond
	// maxTurn bounds how long a compaction keeps a processor that it had to wait for.
	maxTurn = 2 * time.Millisecond
)

// A pacer holds back one compaction.
type pacer struct {
	t      *Tree
	bytes  int           // read since the last look
	step   int           // after how many comes the next
	left   int64         // of what load.reading has of this compaction
	raw    int64         // what is left of its keys and values, uncompressed
	due    time.Duration // when its pace allows what it has read
	logged uint64        // bytes of the log at the last look
	alone  int           // bytes read since the log last grew, up to paceBytes
	turn   time.Duration // until when it need not yield
	// patient says that it was not asked for, and is not to make room: it yields to readers too.
	patient bool
}

func (t *Tree) newPacer(bytes uint64) *pacer {
	t.load.reading.Add(int64(bytes))
	return &pacer{t: t, step: paceBytes, left: int64(bytes), due: t.elapsed(), alone: paceBytes, logged: t.stats.logBytes.Load()}
}

// done ends a compaction, wherever it got to.
func (p *pacer) done() { p.t.load.reading.Add(-p.left) }

// yield lets others run, after the compaction has worked for half as long as they did last
// time. Among lazy writers it would else starve until they have to be throttled hard.
func (p *pacer) yield() {
	if began := p.t.elapsed(); began >= p.turn {
		p.t.load.courtesy.Yield()
		now := p.t.elapsed()
		p.turn = now + min((now-began)/2, maxTurn)
	}
}

// read is called for all bytes that the compaction reads.
func (p *pacer) read(bytes int) {
	p.bytes += bytes
	if p.bytes < p.step {
		return
	}
	t := p.t
	n := min(int64(p.bytes), p.left)
	p.left -= n
	p.raw -= int64(p.bytes)
	debt := t.load.pending.Load() + t.load.reading.Add(-n)
	var leisure time.Duration
	if p.patient && !t.mergesAwaited() {
		leisure = t.leisure()
	}
	if leisure > 0 {
		debt = max(debt, p.raw) // the size of compressed tables is used up long before their end
	}
	rate := float64(max(debt, minPaced)) / t.paceTime(leisure).Seconds()
	now := t.elapsed()
	logged := t.stats.logBytes.Load()
	p.alone = min(p.alone+p.bytes, paceBytes)
	if logged != p.logged {
		p.alone = 0
	}
	p.due += time.Duration(float64(p.bytes) / rate * float64(time.Second))
	p.due = min(max(p.due, now-maxLate), now+10*maxPause)
	p.bytes = 0
	p.step = stepBytes
	p.logged = logged
	if (p.alone == paceBytes && leisure == 0) || t.pressure() > 0 {
		p.due = now
	} else if p.due-now >= minPause {
		t.pause(p.due - now)
	}
}

// Flushes and compactions take their pace from the time in which the last memtable filled.
// After a burst of writes that is short, although no more work is coming. So while readers are
// busy, the pace follows what is written now.
const (
	leisureWindow = 50 * time.Millisecond // over which rates are taken, at least
	busyReads     = 2000                  // a second
	maxLeisure    = time.Minute           // beyond every bound of a pace
)

// readers is what the background knows of them.
type readers struct {
	mu struct {
		sync.Mutex
		at      time.Duration // when the window began
		reads   int64         // until then
		logged  uint64        // likewise, bytes
		leisure time.Duration // in the window before
	}
	reads [readSlots]holders // since Open
}

// leisure is how long a memtable would take to fill at the present rate; 0 unless readers
// are busy.
func (t *Tree) leisure() time.Duration {
	r := &t.load.readers
	r.mu.Lock()
	defer r.mu.Unlock()
	window := t.elapsed() - r.mu.at
	if window < leisureWindow {
		return r.mu.leisure
	}
	reads := int64(0)
	logged := t.stats.logBytes.Load()
	for i := range r.reads {
		reads += r.reads[i].Load()
	}
	r.mu.leisure = 0
	if float64(reads-r.mu.reads) >= busyReads*window.Seconds() {
		filled := float64(max(logged-r.mu.logged, 1)) / float64(t.o.MemtableBytes)
		r.mu.leisure = time.Duration(min(float64(window)/filled, float64(maxLeisure)))
	}
	r.mu.at = r.mu.at + window
	r.mu.reads = reads
	r.mu.logged = logged
	return r.mu.leisure
}

// mergesAwaited reports whether a call of Compact, or a volume that is nearly full, waits for
// the compactions that run.
func (t *Tree) mergesAwaited() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.mu.merges) > 0 || t.space.tight.Load()
}

// A tree at rest tidies up what is not worth it under load, and gives memory and log segments back.
const (
	// restAfter is how long after the last flush or busy writer the tree is at rest;
	// restAfterOpen is how long after Open, for what the last process left.
	restAfter     = 5 * time.Second
	restAfterOpen = time.Second
	// Writers are busy from busyBytes a second on. They put the rest off for at most maxBusy for each
	// memtable, since only a tree at rest looks for garbage in memtables.
	busyBytes = 256 << 10
	maxBusy   = 30 * time.Second
)

// rest says whether writers have gone quiet.
type rest struct {
	timer *time.Timer
	now   atomic.Bool
	// busyUntil is the time since Open up to which writers that were busy count as such.
	busyUntil atomic.Int64
	// These are owned by logLoop.
	noted     time.Duration // the last call of noteLogged
	busySince time.Duration // when writers of the active memtable were first busy; 0: never
}

// noteLogged puts the rest off if so many bytes since the last call mean that writers are busy.
func (t *Tree) noteLogged(bytes uint64) {
	now := t.elapsed()
	busy := float64(bytes) > busyBytes*(now-t.rest.noted).Seconds()
	t.rest.noted = now
	if !busy {
		return
	}
	t.rest.busyUntil.Store(int64(now + writerGap))
	if t.rest.busySince == 0 {
		t.rest.busySince = now
	}
	if now-t.rest.busySince < maxBusy {
		t.putOffRest()
	}
}

// beginRest is called by the timer.
func (t *Tree) beginRest() {
	t.rest.now.Store(true)
	t.memory.Keep(0)
	kick(t.compactKick)
}

// putOffRest ends the rest, if it has begun, and lets the next begin in restAfter.
func (t *Tree) putOffRest() {
	t.rest.now.Store(false)
	t.memory.Keep(math.MaxInt64)
	t.rest.timer.Reset(restAfter)
}

// A debtClock tells for how long compactions have been due without beginning. Under a lasting load some always
// are, so it counts from the last time that all which were due at an earlier time had begun.
type debtClock struct {
	mu struct {
		sync.Mutex
		since  time.Duration // when the bytes up to paidAt were due
		paidAt uint64        // of all bytes that compactions have begun with; 0: none are due
	}
}

// note takes in how many bytes compactions have begun with so far, and how many more are due.
func (c *debtClock) note(now time.Duration, begun, due uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case due == 0:
		c.mu.paidAt = 0
	case begun >= c.mu.paidAt:
		c.mu.since = now
		c.mu.paidAt = begun + due
	}
}

func (c *debtClock) age(now time.Duration) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.paidAt == 0 {
		return 0
	}
	return max(now-c.mu.since, 0)
}

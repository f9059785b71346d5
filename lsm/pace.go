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

	// Lazy writers run ahead of their rate by asyncPause, and then all pause once. Their writes take
	// microseconds, so with minPause one write in ten would pause.
	asyncPause = maxPause
	// maxBacklog bounds how far writers can be ahead of their rate. What they write beyond it is not charged.
	maxBacklog = asyncPause + maxPause

	recordBytes = 28 // of a record in the log, beside key and value, about

	regulateBytes = 256 << 10 // of the log, between looks at the pressure

	// With active writers and no pressure, background work is spread out to avoid
	// latency spikes. A compaction may read the debt, and at least minPaced bytes, in
	// compactionTime, which is from minPaceTime to maxPaceTime. A flush takes up to maxFlushTime.
	minPaceTime  = 500 * time.Millisecond
	maxPaceTime  = 20 * time.Second
	minPaced     = 64 << 20
	maxFlushTime = 2 * time.Second
	// A flush that has minFlushTimeToPaceSort or more also pauses while it sorts.
	minFlushTimeToPaceSort = 200 * time.Millisecond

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
	rate     atomic.Uint64 // bytes a second; 0: no limit
	nextSlot atomic.Int64  // when the next byte is due, nanoseconds
}

// reserve charges n bytes, and gives how far their writer is ahead of the rate.
func (h *throttle) reserve(now time.Duration, n int, rate uint64) time.Duration {
	cost := int64(float64(n) / float64(rate) * float64(time.Second))
	for {
		free := h.nextSlot.Load()
		// Unused time is not saved up, and the backlog is capped at maxBacklog.
		from := min(max(free, int64(now)), int64(now+maxBacklog))
		if h.nextSlot.CompareAndSwap(free, min(from+cost, int64(now+maxBacklog))) {
			return time.Duration(from) - now
		}
	}
}

// pacingState is the state of throttling and pacing.
type pacingState struct {
	writers       throttle
	unpaced       atomic.Int64  // bytes of Submit, which the log's goroutine waits for
	logged        uint64        // bytes of the log at the last look; owned by logLoop
	flushing      atomic.Int64  // bytes of the memtable that is being flushed which have been
	rotatedAt     time.Duration // when the active memtable began; owned by logLoop
	limit         int64         // the size at which it is full; likewise
	lastFillTime  atomic.Int64  // how long the last one took to fill, nanoseconds
	flushRate     atomic.Uint64 // bytes a second that flushes manage
	tablePressure atomic.Uint64 // pressure of the tables, the bits of a float64
	pending       atomic.Int64  // bytes that compactions not yet begun have to read
	reading       atomic.Int64  // and those that run
	waiting       debtClock     // of pending
	readers       readActivity
	yielder       work.Courtesy // of flushes and compactions
	// firstLimit is the limit after Open and after a rotation that was asked for: see stagger.
	firstLimit int64
}

// elapsed is the monotonic time since Open.
func (t *Tree) elapsed() time.Duration { return since(t.openedAt) }

// compactionPressure is that of the tables.
func (t *Tree) compactionPressure() float64 {
	return math.Float64frombits(t.pacing.tablePressure.Load())
}

// throttleWrite makes the writer of n bytes wait, if writers are ahead of their rate by least or more.
func (t *Tree) throttleWrite(n int, threshold time.Duration) {
	rate := t.pacing.writers.rate.Load()
	if rate == 0 {
		return
	}
	ahead := t.pacing.writers.reserve(t.elapsed(), n, rate)
	if ahead < threshold {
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

// updateWriteRate sets the rate of writers by the pressure. It is called by logLoop before each group.
func (t *Tree) updateWriteRate() {
	t.checkSpaceIfDue()
	logged := t.stats.logBytes.Load()
	if logged-t.pacing.logged < regulateBytes {
		return
	}
	t.noteLogged(logged - t.pacing.logged)
	t.pacing.logged = logged
	v := t.acquireVersion(0)
	n := -t.pacing.flushing.Load()
	for _, m := range v.mems {
		n += m.Bytes()
	}
	t.releaseVersion(v, 0)
	full := float64(n) / float64(t.o.MemtableBytes*int64(t.o.MaxMemtables))
	p := max((full-memorySoft)/(memoryHard-memorySoft), t.compactionPressure())
	t.pacing.writers.rate.Store(allowedWriteRate(p, t.pacing.flushRate.Load()))
	// Submit never waits, so logLoop waits in the place of its callers.
	unpaced := t.pacing.unpaced.Swap(0)
	if unpaced > 0 {
		t.throttleWrite(int(unpaced), minPause)
	}
}

// allowedWriteRate is how many bytes a second may be written under pressure p when
// drain can be flushed; 0 is no limit.
func allowedWriteRate(p float64, drain uint64) uint64 {
	if p <= 0 {
		return 0
	}
	return uint64(float64(drain) * (throttleFrom - min(p, 1)*(throttleFrom-throttleTo)))
}

// staggerFirstMemtable draws the limit of the memtables that may begin together with those of other replicas.
func (t *Tree) staggerFirstMemtable() {
	t.pacing.firstLimit = t.o.MemtableBytes
	if t.o.Stagger && t.o.MemtableBytes >= minStaggered {
		t.pacing.firstLimit -= int64(t.o.Random() % uint64(t.o.MemtableBytes/2))
	}
	t.pacing.limit = t.pacing.firstLimit
}

// setMemtableLimit sets the limit of a memtable that has just begun. Other replicas may have begun one
// too, unless the last was filled by writes since Open.
func (t *Tree) setMemtableLimit(full bool) {
	t.pacing.limit = t.pacing.firstLimit
	if full && t.stats.groups.Load() > 0 {
		t.pacing.limit = t.o.MemtableBytes
	}
}

// noteFlushRate notes how long a flush of n bytes took.
func (t *Tree) noteFlushRate(n int64, took time.Duration) {
	if n < t.o.MemtableBytes/4 || took <= 0 {
		return // too little to tell
	}
	now := uint64(float64(n) / took.Seconds())
	if before := t.pacing.flushRate.Load(); before > 0 {
		now = (now + before) / 2
	}
	t.pacing.flushRate.Store(now)
}

// compactionTime is the time for what there is to compact. Writers that wait for syncs feel a compaction at
// each of their steps, so beside them it takes longer.
func (t *Tree) compactionTime(projectedFill time.Duration) time.Duration {
	over := t.fillTime(projectedFill) * 3 / 4
	if !t.o.Sync.async {
		over *= 3
	}
	return min(max(over, minPaceTime), maxPaceTime)
}

// fillTime is the time in which a memtable fills: that of the last one, unless there is more
// leisure now.
func (t *Tree) fillTime(projectedFill time.Duration) time.Duration {
	return max(time.Duration(t.pacing.lastFillTime.Load()), projectedFill)
}

// isFlushLagging reports whether the flush of m, with a fraction done, is behind the writers. It then
// does not yield: among many busy goroutines it would get a processor too seldom. Writers
// that are throttled leave enough, and the flush would take it from compactions.
func (t *Tree) isFlushLagging(m *memTable, progress float64) bool {
	if t.pacing.writers.rate.Load() != 0 {
		return false
	}
	next := t.active.Load() // nil during recovery
	return next == nil || next.number > m.number+1 || float64(next.size()) > progress*flushBy*float64(t.o.MemtableBytes)
}

// flushTime is the time over which a flush is spread. Writers that wait for syncs queue behind
// its writes at the disk, so beside them it takes longer.
func (t *Tree) flushTime() time.Duration {
	fill := t.fillTime(t.projectedFillTime())
	if t.o.Sync.async {
		return min(fill/8, maxFlushTime)
	}
	return min(fill/3, maxFlushTime)
}

// paceFlush paces the flush of m, given its start time and the fraction done, and returns
// the length of the pause. It neither yields nor pauses if somebody waits for the flush, or another
// memtable does.
func (t *Tree) paceFlush(m *memTable, began time.Duration, progress float64) time.Duration {
	if !t.canPauseFlush(m) {
		return 0
	}
	t.pacing.yielder.Yield()
	over := t.flushTime()
	ahead := time.Duration(progress*float64(over)) - (t.elapsed() - began)
	if ahead < minPause {
		return 0
	}
	ahead = min(ahead, maxPause)
	t.pause(ahead)
	return ahead
}

// canPauseFlush reports whether the flush of m may pause.
func (t *Tree) canPauseFlush(m *memTable) bool {
	return t.active.Load() != nil && !t.isFlushUrgent(m) && !t.closing.Load() && t.newestImmutable() == m
}

// isFlushUrgent reports whether a caller waits for the flush of m. A drop or a survey only frees space,
// so it has time while that is not short and others write or read.
func (t *Tree) isFlushUrgent(m *memTable) bool {
	if m.flushAwaited.Load() {
		return true
	}
	if !m.flushWanted.Load() {
		return false
	}
	return t.space.refusingPuts.Load() || (!t.hasWriters() && t.projectedFillTime() == 0)
}

// hasWriters reports whether somebody has written since the last rotation, or was busy just before it.
// The empty memtable alone proves little: a move ends with a new epoch, which holds writes up for a
// moment, and with a drop. A flush at full speed would then keep them from getting a processor.
func (t *Tree) hasWriters() bool {
	return t.active.Load().Count() > 0 || t.elapsed() < time.Duration(t.activity.busyUntil.Load())
}

// backgroundPause is how long a survey or a scrub pauses after it has worked for so long.
func (t *Tree) backgroundPause(worked time.Duration) time.Duration {
	if t.o.Rest != nil {
		return t.o.Rest(worked)
	}
	load := pace.Load{Callers: !t.activity.idle.Load() || t.projectedFillTime() > 0}
	return pace.Decide(load, pace.Routine, 0).PauseAfter(worked)
}

// newSamplingPacer pauses a survey of v. It does not while space is short, nor once a memtable of
// v is flushed, since v keeps that from being freed.
func (t *Tree) newSamplingPacer(v *version) *work.Pacer {
	return work.NewPacer(func(worked time.Duration) time.Duration {
		if t.space.refusingPuts.Load() || v.mems[len(v.mems)-1].number <= t.flushed.Load() {
			return 0
		}
		return t.backgroundPause(worked)
	})
}

// newSortPacer pauses the sort for the flush of m, while that has time.
func (t *Tree) newSortPacer(m *memTable) *work.Pacer {
	return work.NewPacer(func(worked time.Duration) time.Duration {
		if !t.canPauseFlush(m) || t.flushTime() < minFlushTimeToPaceSort {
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
	// maxCatchUp bounds the time that a compaction makes up for, as after a timer that was late.
	maxCatchUp = time.Millisecond
	// maxTimeSlice bounds how long a compaction keeps a processor that it had to wait for.
	maxTimeSlice = 2 * time.Millisecond
)

// A compactionPacer holds back one compaction.
type compactionPacer struct {
	t               *Tree
	bytes           int           // read since the last look
	step            int           // after how many comes the next
	left            int64         // of what load.reading has of this compaction
	raw             int64         // what is left of its keys and values, uncompressed
	due             time.Duration // when its pace allows what it has read
	logged          uint64        // bytes of the log at the last look
	bytesSinceWrite int           // bytes read since the log last grew, up to paceBytes
	nextYieldAt     time.Duration // until when it need not yield
	// yieldsToReaders says that it was not asked for, and is not to make room: it yields to readers too.
	yieldsToReaders bool
}

func (t *Tree) newCompactionPacer(bytes uint64) *compactionPacer {
	t.pacing.reading.Add(int64(bytes))
	return &compactionPacer{t: t, step: paceBytes, left: int64(bytes), due: t.elapsed(), bytesSinceWrite: paceBytes, logged: t.stats.logBytes.Load()}
}

// done ends a compaction, wherever it got to.
func (p *compactionPacer) done() { p.t.pacing.reading.Add(-p.left) }

// yield lets others run, after the compaction has worked for half as long as they did last
// time. Among lazy writers it would else starve until they have to be throttled hard.
func (p *compactionPacer) yield() {
	if began := p.t.elapsed(); began >= p.nextYieldAt {
		p.t.pacing.yielder.Yield()
		now := p.t.elapsed()
		p.nextYieldAt = now + min((now-began)/2, maxTimeSlice)
	}
}

// noteRead is called for all bytes that the compaction reads.
func (p *compactionPacer) noteRead(bytes int) {
	p.bytes += bytes
	if p.bytes < p.step {
		return
	}
	t := p.t
	n := min(int64(p.bytes), p.left)
	p.left -= n
	p.raw -= int64(p.bytes)
	debt := t.pacing.pending.Load() + t.pacing.reading.Add(-n)
	var projectedFill time.Duration
	if p.yieldsToReaders && !t.areCompactionsUrgent() {
		projectedFill = t.projectedFillTime()
	}
	if projectedFill > 0 {
		debt = max(debt, p.raw) // the size of compressed tables is used up long before their end
	}
	rate := float64(max(debt, minPaced)) / t.compactionTime(projectedFill).Seconds()
	now := t.elapsed()
	logged := t.stats.logBytes.Load()
	p.bytesSinceWrite = min(p.bytesSinceWrite+p.bytes, paceBytes)
	if logged != p.logged {
		p.bytesSinceWrite = 0
	}
	p.due += time.Duration(float64(p.bytes) / rate * float64(time.Second))
	p.due = min(max(p.due, now-maxCatchUp), now+10*maxPause)
	p.bytes = 0
	p.step = stepBytes
	p.logged = logged
	if (p.bytesSinceWrite == paceBytes && projectedFill == 0) || t.compactionPressure() > 0 {
		p.due = now
	} else if p.due-now >= minPause {
		t.pause(p.due - now)
	}
}

// Flushes and compactions take their pace from the time in which the last memtable filled.
// After a burst of writes that is short, although no more work is coming. So while readers are
// busy, the pace follows what is written now.
const (
	rateWindow           = 50 * time.Millisecond // over which rates are taken, at least
	busyReads            = 2000                  // a second
	maxProjectedFillTime = time.Minute           // beyond every bound of a pace
)

// readActivity is what the background knows of them.
type readActivity struct {
	mu struct {
		sync.Mutex
		at       time.Duration // when the window began
		reads    int64         // until then
		logged   uint64        // likewise, bytes
		fillTime time.Duration // in the window before
	}
	reads [readSlots]paddedCounter // since Open
}

// projectedFillTime is how long a memtable would take to fill at the present rate; 0 unless readers
// are busy.
func (t *Tree) projectedFillTime() time.Duration {
	r := &t.pacing.readers
	r.mu.Lock()
	defer r.mu.Unlock()
	window := t.elapsed() - r.mu.at
	if window < rateWindow {
		return r.mu.fillTime
	}
	reads := int64(0)
	logged := t.stats.logBytes.Load()
	for i := range r.reads {
		reads += r.reads[i].Load()
	}
	r.mu.fillTime = 0
	if float64(reads-r.mu.reads) >= busyReads*window.Seconds() {
		filled := float64(max(logged-r.mu.logged, 1)) / float64(t.o.MemtableBytes)
		r.mu.fillTime = time.Duration(min(float64(window)/filled, float64(maxProjectedFillTime)))
	}
	r.mu.at = r.mu.at + window
	r.mu.reads = reads
	r.mu.logged = logged
	return r.mu.fillTime
}

// areCompactionsUrgent reports whether a call of Compact, or a volume that is nearly full, waits for
// the compactions that run.
func (t *Tree) areCompactionsUrgent() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.mu.manualCompactions) > 0 || t.space.refusingPuts.Load()
}

// A tree at rest tidies up what is not worth it under load, and gives memory and log segments back.
const (
	// idleAfter is how long after the last flush or busy writer the tree is at rest;
	// idleAfterOpen is how long after Open, for what the last process left.
	idleAfter     = 5 * time.Second
	idleAfterOpen = time.Second
	// Writers are busy from busyBytes a second on. They put the rest off for at most maxBusy for each
	// memtable, since only a tree at rest looks for garbage in memtables.
	busyBytes = 256 << 10
	maxBusy   = 30 * time.Second
)

// idleState says whether writers have gone quiet.
type idleState struct {
	timer *time.Timer
	idle  atomic.Bool
	// busyUntil is the time since Open up to which writers that were busy count as such.
	busyUntil atomic.Int64
	// These are owned by logLoop.
	noted     time.Duration // the last call of noteLogged
	busySince time.Duration // when writers of the active memtable were first busy; 0: never
}

// noteLogged puts the rest off if so many bytes since the last call mean that writers are busy.
func (t *Tree) noteLogged(bytes uint64) {
	now := t.elapsed()
	busy := float64(bytes) > busyBytes*(now-t.activity.noted).Seconds()
	t.activity.noted = now
	if !busy {
		return
	}
	t.activity.busyUntil.Store(int64(now + writerGap))
	if t.activity.busySince == 0 {
		t.activity.busySince = now
	}
	if now-t.activity.busySince < maxBusy {
		t.postponeIdle()
	}
}

// becomeIdle is called by the timer.
func (t *Tree) becomeIdle() {
	t.activity.idle.Store(true)
	t.memory.SetMaxIdle(0)
	wake(t.compactSignal)
}

// postponeIdle ends the rest, if it has begun, and lets the next begin in idleAfter.
func (t *Tree) postponeIdle() {
	t.activity.idle.Store(false)
	t.memory.SetMaxIdle(math.MaxInt64)
	t.activity.timer.Reset(idleAfter)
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

// update takes in how many bytes compactions have begun with so far, and how many more are due.
func (c *debtClock) update(now time.Duration, begun, due uint64) {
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

package throttle

import (
	"sync"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

const (
	// Background work may write backgroundRate bytes a second as long as clients' writes are not
	// slowed down, and backgroundBurst at once.
	backgroundRate, backgroundBurst = 16 << 20, 1 << 20
	// Reads count as work from busyReadsPerSecond a second on. Rates are measured over rateWindow or more.
	busyReadsPerSecond, rateWindow = 100, 250 * time.Millisecond
	// minDelayForTracking is the delay of the log from which records on their way to the disk are
	// tracked. Below it few reads meet one.
	minDelayForTracking = 20 * time.Millisecond
)

// A Throttle watches what clients do, and paces background work by that. Clients never wait for it.
type Throttle struct {
	cores *run.IdleMeter // nil: no core counts as idle
	mu    struct {
		sync.Mutex
		state      replica.Throttle
		debts      pace.DebtLedger
		countReads func() uint64

		sampledAt   time.Time
		reads       uint64 // counted at the time sampled
		busyReading bool   // they rose quickly before that
		written     int64  // bytes that clients have written since
		writeRate   int64  // and in a second before

		// The bucket of the log had bucketBytes bytes at the time charged, and loses drainRate a second.
		chargedAt              time.Time
		bucketBytes, drainRate float64

		// awaitingSync holds the dots of plain records that await their sync, and who waits for each.
		// Without it every read that meets one would write it back to a log that is already
		// behind.
		awaitingSync map[vclock.Dot][]WriteCallback
	}
}

// Init must precede all other calls. A run that has to be repeatable passes no meter.
func (t *Throttle) Init(cores *run.IdleMeter) {
	t.cores = cores
	t.mu.countReads = func() uint64 { return 0 }
	t.mu.sampledAt = run.Now()
	t.mu.state = replica.NewThrottle(backgroundRate, backgroundBurst)
	t.mu.awaitingSync = map[vclock.Dot][]WriteCallback{}
}

// SetReadCounter names the function that counts the reads of clients so far. It must not block.
func (t *Throttle) SetReadCounter(count func() uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.countReads = count
}

// IsBusy reports whether clients have written in the last seconds, or are reading.
func (t *Throttle) IsBusy() bool {
	now := run.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	if passed := now.Sub(t.mu.sampledAt); passed >= rateWindow {
		reads := t.mu.countReads()
		t.mu.busyReading = float64(reads-t.mu.reads) >= busyReadsPerSecond*passed.Seconds()
		t.mu.writeRate = int64(float64(t.mu.written) / passed.Seconds())
		t.mu.reads = reads
		t.mu.written = 0
		t.mu.sampledAt = now
	}
	return t.mu.state.Busy(now) || t.mu.busyReading
}

// WriteDelay is how long clients' writes have lately taken in the log, or for how long none
// has finished.
func (t *Throttle) WriteDelay() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.state.Delay(run.Now())
}

// NoteWriteStart notes that a client's records go to the log.
func (t *Throttle) NoteWriteStart(now time.Time, batch []lsm.Record) {
	if !defences.Yield {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.state.Began(now)
	if t.mu.state.Delay(now) > minDelayForTracking {
		for i := range batch {
			if r := &batch[i]; r.Kind != lsm.Causal && t.mu.awaitingSync[r.Max] == nil {
				t.mu.awaitingSync[r.Max] = nil
			}
		}
	}
}

// NoteWriteEnd notes that the log has answered.
func (t *Throttle) NoteWriteEnd(began time.Time, batch []lsm.Record, err error) {
	if !defences.Yield {
		return
	}
	took := run.Since(began) // cheaper than Now
	now := began.Add(took)
	t.mu.Lock()
	if err != nil {
		t.mu.state.Failed(now)
	} else {
		t.mu.state.Served(now, took)
		for i := range batch {
			size := int64(len(batch[i].Key) + len(batch[i].Value))
			t.mu.state.Wrote(size)
			t.mu.written += size
		}
	}
	var answers []func()
	for i := 0; i < len(batch) && len(t.mu.awaitingSync) > 0; i++ {
		newer := batch[i].Newer
		for _, done := range t.mu.awaitingSync[batch[i].Max] {
			answers = append(answers, func() { done(newer, err) })
		}
		delete(t.mu.awaitingSync, batch[i].Max)
	}
	t.mu.Unlock()
	for _, answer := range answers {
		answer()
	}
}

// A WriteCallback is told how the write of a record has ended. newer is as in lsm.Record.
type WriteCallback func(newer vclock.Dot, err error)

// FollowPendingWrite reports whether rec already awaits its sync. If so done gets the outcome.
func (t *Throttle) FollowPendingWrite(rec *lsm.Record, done WriteCallback) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	waiting, ok := t.mu.awaitingSync[rec.Max]
	ok = ok && rec.Kind != lsm.Causal && !rec.Max.Strong() // The ballots of two keys may have the same dot.
	if ok {
		t.mu.awaitingSync[rec.Max] = append(waiting, done)
	}
	return ok
}

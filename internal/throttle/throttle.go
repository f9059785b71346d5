package throttle

import (
	"sync"
	"time"

	"example.com/kvstore/internal/defences"
	"example.com/kvstore/internal/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

const (
	// Background work may write backgroundRate bytes a second, and backgroundBurst at once,
	// as long as clients' writes are not slowed down.
	backgroundRate, backgroundBurst = 16 << 20, 1 << 20
	// While clients are at work it gets one part in cpuShare of a core.
	cpuShare = 16
	// A batch holds up the log, so while clients write it is batchShrink times smaller.
	batchShrink = 8
	// Reads count as work from busyReads a second on, measured over readWindow or more.
	busyReads, readWindow = 100, 250 * time.Millisecond
	// trackAfter is the delay of the log from which records on their way to the disk are
	// tracked. Below it few reads meet one.
	trackAfter = 20 * time.Millisecond
)

// A Throttle watches clients' writes to the log, and slows hints and exchanges down when
// those suffer. Clients never wait for it.
type Throttle struct {
	// Reads counts the reads of clients so far. It is set before the store starts.
	Reads func() uint64
	mu    struct {
		sync.Mutex
		state   replica.Throttle
		reads   uint64 // Reads at the time sampled
		sampled time.Time
		reading bool // they rose quickly before that
		// inLog holds the dots of plain records that await their sync, and who waits for each.
		// Without it every read that meets one would write it back to a log that is already
		// behind.
		inLog map[vclock.Dot][]func(error)
	}
}

// Init must precede all other calls.
func (t *Throttle) Init() {
	t.Reads, t.mu.sampled = func() uint64 { return 0 }, run.Now()
	t.mu.state = replica.NewThrottle(backgroundRate, backgroundBurst)
	t.mu.inLog = map[vclock.Dot][]func(error){}
}

// Charge counts n bytes of background work and gives how long to wait before more.
func (t *Throttle) Charge(n int) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.state.Take(run.Now(), int64(n)).Round(time.Millisecond)
}

// Credit charges a batch of n bytes that took a core for worked, and gives what its sender
// may send next, and when.
func (t *Throttle) Credit(n int, worked time.Duration) replica.Credit {
	size := replica.BatchBytes / t.Slowdown()
	if t.Busy() {
		size = min(size, replica.BatchBytes/batchShrink)
	}
	return replica.Credit{Bytes: uint32(size), After: max(t.Charge(n), t.PauseAfter(worked).Round(time.Millisecond))}
}

// Slowdown is by how much background work has to be slower than its full rate, 1 or more.
func (t *Throttle) Slowdown() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return int(backgroundRate / t.mu.state.Rate(run.Now()))
}

// Busy reports whether clients have written in the last seconds, or are reading.
func (t *Throttle) Busy() bool {
	now := run.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	if passed := now.Sub(t.mu.sampled); passed >= readWindow {
		reads := t.Reads()
		t.mu.reading = float64(reads-t.mu.reads) >= busyReads*passed.Seconds()
		t.mu.reads, t.mu.sampled = reads, now
	}
	return t.mu.state.Busy(now) || t.mu.reading
}

// Delay is how long clients' writes have lately taken in the log, or for how long none
// has finished.
func (t *Throttle) Delay() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.state.Delay(run.Now())
}

// PauseAfter is how long to pause after background work that took a core for worked.
func (t *Throttle) PauseAfter(worked time.Duration) time.Duration {
	if !t.Busy() {
		return 0
	}
	return worked * (cpuShare - 1)
}

// Began notes that a client's records go to the log.
func (t *Throttle) Began(now time.Time, batch []lsm.Record) {
	if !defences.Yield {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.state.Began(now); t.mu.state.Delay(now) > trackAfter {
		for i := range batch {
			if r := &batch[i]; r.Kind != lsm.Causal && t.mu.inLog[r.Max] == nil {
				t.mu.inLog[r.Max] = nil
			}
		}
	}
}

// Ended notes that the log has answered.
func (t *Throttle) Ended(began time.Time, batch []lsm.Record, err error) {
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
			t.mu.state.Wrote(int64(len(batch[i].Key) + len(batch[i].Value)))
		}
	}
	var waiting []func(error)
	for i := 0; i < len(batch) && len(t.mu.inLog) > 0; i++ {
		waiting = append(waiting, t.mu.inLog[batch[i].Max]...)
		delete(t.mu.inLog, batch[i].Max)
	}
	t.mu.Unlock()
	for _, done := range waiting {
		done(err)
	}
}

// Follow reports whether rec already awaits its sync. If so done gets the outcome.
func (t *Throttle) Follow(rec *lsm.Record, done func(error)) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	waiting, ok := t.mu.inLog[rec.Max]
	if ok = ok && rec.Kind != lsm.Causal; ok {
		t.mu.inLog[rec.Max] = append(waiting, done)
	}
	return ok
}

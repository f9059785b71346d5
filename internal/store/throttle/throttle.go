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
	// backgroundRate is how many bytes per second background jobs may write while client writes are not slowed down.
	backgroundRate = 16 << 20
	// backgroundBurst is how many bytes background jobs may write at once without waiting.
	backgroundBurst = 1 << 20
	// busyReadsPerSecond is the client read rate at which the node counts as busy.
	busyReadsPerSecond = 100
	// rateWindow is the minimum interval over which read and write rates are measured.
	rateWindow = 250 * time.Millisecond
	// minDelayForTracking is the WAL latency above which the Throttle remembers the records that await a sync. That
	// keeps read repair from writing them a second time. With a faster WAL, such duplicates are too rare to matter.
	minDelayForTracking = 20 * time.Millisecond
)

// A Throttle measures client traffic and paces background work accordingly.
type Throttle struct {
	// Reads admits the client reads that need the disk, and measures their latency.
	Reads ReadQueue
	// cores measures idle CPU. If it is nil, no core counts as idle.
	cores *run.IdleMeter
	mu    struct {
		sync.Mutex
		state      replica.Throttle
		debts      pace.BacklogAges
		countReads func() uint64

		sampledAt time.Time
		// reads is the total number of client reads as of sampledAt.
		reads uint64
		// busyReading is set if the read rate reached busyReadsPerSecond in the last sampling interval.
		busyReading bool
		// written counts the bytes that clients have written since sampledAt.
		written int64
		// writeRate is the clients' write rate in the last sampling interval, in bytes per second.
		writeRate int64

		// These fields form a leaky bucket that limits the rate of background WAL writes. The bucket held
		// bucketBytes at the time chargedAt, and drains at drainRate bytes per second.
		chargedAt              time.Time
		bucketBytes, drainRate float64

		// awaitingSync maps the dot (write ID) of each non-causal record that is waiting for a WAL sync to the
		// callbacks for its result. Without this map, read repair would write such records again to a WAL that is
		// already behind.
		awaitingSync map[vclock.Dot][]WriteCallback
	}
}

// Init must be called before any other method. Deterministic simulations pass nil for cores.
func (t *Throttle) Init(cores *run.IdleMeter) {
	t.cores = cores
	t.mu.countReads = func() uint64 { return 0 }
	t.mu.sampledAt = run.Now()
	t.mu.state = replica.NewThrottle(backgroundRate, backgroundBurst)
	t.mu.awaitingSync = map[vclock.Dot][]WriteCallback{}
}

// SetReadCounter sets the function that returns the total number of client reads. The function must not block.
func (t *Throttle) SetReadCounter(count func() uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.countReads = count
}

// IsBusy reports whether clients have written in the last few seconds, or are reading at a significant rate.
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

// WriteDelay returns the recent WAL latency of client writes. If the WAL is stalled, it returns the time since a
// write last finished.
func (t *Throttle) WriteDelay() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.state.Delay(run.Now())
}

// NoteWriteStart records that a client's batch is about to be written to the WAL.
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

// NoteWriteEnd records the result of a client's WAL write, and runs the callbacks that were waiting for its
// records.
func (t *Throttle) NoteWriteEnd(began time.Time, batch []lsm.Record, err error) {
	if !defences.Yield {
		return
	}
	// Derive the current time from run.Since, which is cheaper than run.Now.
	took := run.Since(began)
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

// A WriteCallback receives the result of writing a record. newer is the ID of a stored write that supersedes the
// record, or zero.
type WriteCallback func(newer vclock.Dot, err error)

// SubscribeToPendingWrite reports whether rec is known to be waiting for a WAL sync already. If so, done will be
// called with the result of that write.
func (t *Throttle) SubscribeToPendingWrite(rec *lsm.Record, done WriteCallback) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	waiting, ok := t.mu.awaitingSync[rec.Max]
	// Exclude causal records, which are not tracked, and Paxos writes. The ID of a Paxos write is its ballot, and
	// writes to two different keys may use the same ballot.
	ok = ok && rec.Kind != lsm.Causal && !rec.Max.Strong()
	if ok {
		t.mu.awaitingSync[rec.Max] = append(waiting, done)
	}
	return ok
}

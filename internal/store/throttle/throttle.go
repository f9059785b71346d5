package throttle

import (
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/load/pace"
)

const (
	// backgroundRate is the full write rate of background jobs, in bytes per second. They get less when client
	// writes are slow.
	backgroundRate = 16 << 20
	// backgroundBurst is how many bytes background jobs may write in a burst without waiting.
	backgroundBurst = 1 << 20
	// busyReadsPerSecond is the client read rate at which the node counts as busy.
	busyReadsPerSecond = 100
	// rateWindow is the minimum interval over which read and write rates are measured.
	rateWindow = 250 * time.Millisecond
)

// A Throttle measures client traffic and paces background work accordingly.
type Throttle struct {
	// Reads admits the client reads that need the disk, and measures their latency.
	Reads ReadQueue
	// cores measures idle CPU. If it is nil, no core counts as idle.
	cores *run.IdleMeter
	mu    struct {
		sync.Mutex
		state      walRateLimiter
		debts      pace.JobActivityTracker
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
	}

	shards [writeShards]writeStatsShard
	// collectedIn is when the write statistics were last collected, as Unix time divided by collectInterval.
	collectedIn atomic.Int64
	// writeDelay is the WAL latency in nanoseconds, as of the last collection of write statistics.
	writeDelay atomic.Int64
	// trackedRecords counts the records that are tracked as waiting for a WAL sync. While it is 0, a completed
	// write need not look for callbacks in the awaitingSync maps.
	trackedRecords atomic.Int64
}

// Init must be called before any other method. Deterministic simulations pass nil for cores.
func (t *Throttle) Init(cores *run.IdleMeter) {
	t.cores = cores
	t.mu.countReads = func() uint64 { return 0 }
	t.mu.sampledAt = time.Now()
	t.mu.state = newWALRateLimiter(backgroundRate)
}

// SetReadCounter sets the function that returns the total number of client reads. The function must not block.
func (t *Throttle) SetReadCounter(count func() uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.countReads = count
}

// IsBusyWithClients reports whether clients have written in the last few seconds, or are reading at a significant rate.
func (t *Throttle) IsBusyWithClients() bool {
	now := time.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.collectWriteStatsLocked(now)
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

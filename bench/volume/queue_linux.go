package main

import (
	"context"
	"runtime/trace"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// maxOperationBytes is the largest transfer that counts as one operation.
const maxOperationBytes = 256 << 10

// A queue serves the reads and writes of a volume one after another. A request occupies it for the time of its
// operations or of its bytes, whichever is longer. Idle time earns no credit for a later burst.
type queue struct {
	operationTime  time.Duration
	bytesPerSecond float64
	sleep          func(time.Duration)

	mu     sync.Mutex
	freeAt time.Time
}

func newQueue(operationsPerSecond, bytesPerSecond float64) *queue {
	return &queue{
		operationTime:  time.Duration(float64(time.Second) / operationsPerSecond),
		bytesPerSecond: bytesPerSecond,
		sleep:          blockThread,
	}
}

// submit adds a request that was issued at the given time, and returns when it will be complete.
func (q *queue) submit(issued time.Time, bytes int64) (done time.Time) {
	operations := max((bytes+maxOperationBytes-1)/maxOperationBytes, 1)
	transferTime := time.Duration(float64(bytes) * float64(time.Second) / q.bytesPerSecond)
	cost := max(time.Duration(operations)*q.operationTime, transferTime)
	if trace.IsEnabled() {
		trace.Log(context.Background(), "volume", cost.String())
	}

	q.mu.Lock()
	defer q.mu.Unlock()
	if q.freeAt.Before(issued) {
		q.freeAt = issued
	}
	q.freeAt = q.freeAt.Add(cost)
	// The real disk supplies the latency of one operation, so a small request to an idle volume is not delayed.
	return q.freeAt.Add(-q.operationTime)
}

func (q *queue) submitAndWait(issued time.Time, bytes int64) { q.waitUntil(q.submit(issued, bytes)) }

func (q *queue) waitUntil(done time.Time) {
	for time.Now().Before(done) {
		q.sleep(time.Until(done))
	}
}

// blockThread waits in a system call, as disk I/O does. Go's timers would round a short wait up to a millisecond.
func blockThread(d time.Duration) {
	_ = unix.Nanosleep(new(unix.NsecToTimespec(int64(d))), nil) // The caller repeats an interrupted wait.
}

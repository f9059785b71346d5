package lsm

import (
	"sync/atomic"
	"time"
)

// Throttling delays a commit group by at most maxPause, which hardly slows down large batches. They fill all memtables, and
// every writer then waits for a whole flush. A node avoids that by slowing down only its bulk loads, to the rate computed here.

const (
	// minFlushTimeToPaceBulk is the duration of a flush below which waiting for one is cheaper than pacing a load.
	minFlushTimeToPaceBulk = 200 * time.Millisecond
	// bulkCompactionPressureStart is the backlog of compactions at which loads slow down. It is high, because compactions are
	// more efficient with a backlog.
	bulkCompactionPressureStart = 0.75
	// bulkRateValidFor ends the limit after a load, since only further writes would recompute it.
	bulkRateValidFor = 2 * time.Second
)

// AllowedBulkRate returns the bytes per second of bulk writes that the tree can sustain, or 0 if there is no limit.
func (t *Tree) AllowedBulkRate() uint64 { return t.pacer.bulkRate.at(t.timeSinceOpen()) }

// A bulkRate is the latest result of allowedBulkRate. Its times count from Open.
type bulkRate struct {
	bytesPerSecond atomic.Uint64
	setAt          atomic.Int64
}

func (r *bulkRate) set(now time.Duration, bytesPerSecond uint64) {
	r.setAt.Store(int64(now))
	r.bytesPerSecond.Store(bytesPerSecond)
}

func (r *bulkRate) at(now time.Duration) (bytesPerSecond uint64) {
	if now-time.Duration(r.setAt.Load()) > bulkRateValidFor {
		return 0
	}
	return r.bytesPerSecond.Load()
}

// allowedBulkRate returns the limit for bulk loads in bytes per second, or 0 if there is none.
func allowedBulkRate(memtablePressure, compactionPressure float64, flushRate uint64, memtableBytes int64) uint64 {
	if float64(memtableBytes) < float64(flushRate)*minFlushTimeToPaceBulk.Seconds() {
		return 0
	}
	latePressure := (compactionPressure - bulkCompactionPressureStart) / (1 - bulkCompactionPressureStart)
	return allowedWriteRate(max(memtablePressure, latePressure), flushRate)
}

package flow

import (
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/load/pace"
)

const (
	// writeOverhead is added to the size of each write, because a small write costs an owner more than its bytes.
	writeOverhead = 128
	// averagingTime is the time constant with which a Meter forgets old answers, in steps of at least decayInterval.
	averagingTime = 750 * time.Millisecond
	decayInterval = 50 * time.Millisecond
)

// Cost returns the bytes with which a write counts.
func Cost(keyBytes, valueBytes int) int64 { return int64(keyBytes + valueBytes + writeOverhead) }

// BatchCost is like Cost, for a message with several writes.
func BatchCost(writes, messageBytes int) int64 { return int64(messageBytes + writes*writeOverhead) }

// A Meter counts the writes that this node sends to one owner. While they succeed, it takes its lock only once in each
// decayInterval. The zero value is ready to use.
type Meter struct {
	// unanswered is the cost of the writes under way, and writes is their number.
	unanswered, writes atomic.Int64
	// storedCost is the cost of the acknowledged writes that the history does not include yet.
	storedCost atomic.Int64
	// storedAt is the time of the last acknowledgement, to within decayInterval.
	storedAt atomic.Int64
	fastest  pace.RecentMinimum

	mu struct {
		sync.Mutex
		history
	}
}

// Charge counts writes with the given total cost as unanswered.
func (m *Meter) Charge(writes int, cost int64) {
	m.writes.Add(int64(writes))
	m.unanswered.Add(cost)
}

// Discharge undoes Charge.
func (m *Meter) Discharge(writes int, cost int64) { m.Charge(-writes, -cost) }

// RecordStored records that the owner has acknowledged a message. Only this ages the counts, so an owner that stalls keeps its rate.
func (m *Meter) RecordStored(now, took time.Duration, cost int64) {
	last := m.storedAt.Load()
	if elapsed := now - time.Duration(last); elapsed >= decayInterval && m.storedAt.CompareAndSwap(last, int64(now)) {
		m.update(func(h *history) {
			*h = h.afterDecay(elapsed, took)
			h.storedSentAt = now - took
		})
	}
	m.storedCost.Add(cost)
	m.fastest.Record(now, maxLimitTime, took)
}

// RecordFailure records a failure, and reports whether the owner has a limit.
func (m *Meter) RecordFailure(now time.Duration, f Failure) (isLimited bool) {
	storedAt := time.Duration(m.storedAt.Load())
	updated := m.update(func(h *history) { *h = h.afterFailure(now, f, storedAt, m.unanswered.Load()) })
	return updated.isLimited(now)
}

// CanTake reports whether a further write of the given cost should be sent to the owner.
func (m *Meter) CanTake(now, timeLeft time.Duration, cost int64) bool {
	return backlogFor(cost, m.unanswered.Load(), m.writes.Load()) < m.read().limit(now, timeLeft)
}

// KeepLimit records that a write was held back. An overload causes no failures while its limit works, so this prolongs it.
func (m *Meter) KeepLimit(now time.Duration) {
	m.update(func(h *history) {
		if h.isLimited(now) {
			h.reachedAt = now
		}
	})
}

func (m *Meter) read() history { return m.update(func(*history) {}) }

// update adds the latest acknowledgements to the history, applies change, and returns the result.
func (m *Meter) update(change func(*history)) history {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.storedCost += float64(m.storedCost.Swap(0))
	m.mu.fastest = m.fastest.Lowest()
	change(&m.mu.history)
	return m.mu.history
}

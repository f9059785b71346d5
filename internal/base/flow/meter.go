package flow

import (
	"math"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/pace"
)

const (
	// writeOverhead is added to the size of each write, because a small write costs an owner more than its bytes.
	writeOverhead = 128
	// averagingTime is the time constant with which a Meter forgets old answers, in steps of at least decayInterval.
	averagingTime = 750 * time.Millisecond
	decayInterval = 50 * time.Millisecond
	// fastestPeriod is the minimum time for which a Meter remembers the lowest latency. It is long, because an owner may not
	// be idle once during an overload.
	fastestPeriod = 15 * time.Second
)

// Cost returns the bytes with which a write counts.
func Cost(keyBytes, valueBytes int) int64 { return int64(keyBytes + valueBytes + writeOverhead) }

// BatchCost is like Cost, for a message with several writes.
func BatchCost(writes, messageBytes int) int64 { return int64(messageBytes + writes*writeOverhead) }

// A Meter measures the writes that this node sends to one owner. It takes no lock, and tolerates losing one of two
// concurrent updates of its averages. The zero value is ready to use.
type Meter struct {
	// unanswered is the cost of the writes under way, and writes is their number.
	unanswered, writes atomic.Int64
	// stored sums the acknowledged bytes, and slowest is their highest latency. Both decay.
	stored, slowest atomic.Int64
	decayedAt       atomic.Int64
	fastest         pace.RecentMinimum
	// overflowedAt is when the owner last refused a write because a queue was full, and lateAt when it last made one time out.
	overflowedAt, lateAt atomic.Int64
	// lateAfter is the longest time that one of the recent timeouts has waited.
	lateAfter atomic.Int64
	// fullSince and fullAt are the first and the last time of the latest streak of writes that found the owner at its limit.
	fullSince, fullAt atomic.Int64
}

// Charge counts writes with the given total cost as unanswered.
func (m *Meter) Charge(writes int, cost int64) {
	m.writes.Add(int64(writes))
	m.unanswered.Add(cost)
}

// Discharge undoes Charge.
func (m *Meter) Discharge(writes int, cost int64) { m.Charge(-writes, -cost) }

// RecordStored records that the owner has acknowledged bytes after the given latency.
func (m *Meter) RecordStored(now time.Duration, bytes int64, took time.Duration) {
	if int64(now-decayInterval) >= m.decayedAt.Load() {
		m.decay(now)
	}
	m.stored.Add(bytes)
	if int64(took) > m.slowest.Load() {
		m.slowest.Store(int64(took))
	}
	m.fastest.Record(now, fastestPeriod, took)
}

// LiftLimitIfCaughtUp forgets the owner's overflows and timeouts if an answer after the given latency shows that they are over.
func (m *Meter) LiftLimitIfCaughtUp(now, took time.Duration) {
	overflowedAt := m.overflowedAt.Load()
	lateAt := m.lateAt.Load()
	if overflowedAt == 0 && lateAt == 0 {
		return
	}
	sinceTrouble := age(now, max(overflowedAt, lateAt, m.fullAt.Load()))
	if hasCaughtUp(sinceTrouble, took-m.fastest.Lowest()) {
		m.overflowedAt.CompareAndSwap(overflowedAt, 0)
		m.lateAt.CompareAndSwap(lateAt, 0)
	}
}

// RecordOverflow records that the owner has refused a write because a queue was full.
func (m *Meter) RecordOverflow(now time.Duration) { m.overflowedAt.Store(int64(now)) }

// IsLate reports whether the owner's answers show that a timeout after the time waited is due to an overload.
func (m *Meter) IsLate(now, waited, roundTrip time.Duration) bool {
	m.decay(now)
	return m.Read(now, roundTrip).blamesOverload(waited)
}

// RecordTimeout records that a write has timed out because the owner is overloaded.
func (m *Meter) RecordTimeout(now, waited time.Duration) {
	longest := time.Duration(m.lateAfter.Load())
	switch {
	case waited > longest, age(now, m.lateAt.Load()) >= forgetAfter:
		m.lateAfter.Store(int64(waited))
	case longest > 2*waited:
		// The timeouts of much less patient callers would otherwise keep the limit of patient ones in force forever.
		return
	}
	m.lateAt.Store(int64(now))
}

// CanTake reports whether a further write of the given cost should be sent to the owner during an overload.
func (m *Meter) CanTake(now, roundTrip, timeLeft time.Duration, cost int64, b Buffer) bool {
	r := m.Read(now, roundTrip)
	r.Unanswered = r.backlogFor(cost, m.writes.Load(), timeLeft)
	if r.hasRoom(timeLeft, b) {
		return true
	}
	before := streak{since: time.Duration(m.fullSince.Load()), last: time.Duration(m.fullAt.Load())}
	full := before.extend(now)
	m.fullSince.Store(int64(full.since))
	m.fullAt.Store(int64(full.last))
	return full.mayBeBurst()
}

// decay ages the averages. Only answers call it, so an owner that stalls keeps the rate that it had before.
func (m *Meter) decay(now time.Duration) {
	last := time.Duration(m.decayedAt.Load())
	if now-last < decayInterval || !m.decayedAt.CompareAndSwap(int64(last), int64(now)) {
		return
	}
	lost := 1 - math.Exp(-float64(now-last)/float64(averagingTime))
	m.stored.Add(-int64(lost * float64(m.stored.Load())))
	m.slowest.Add(-int64(lost * float64(m.slowest.Load())))
}

// Read returns the meter's state. roundTrip is that of the network to the owner.
func (m *Meter) Read(now, roundTrip time.Duration) Reading {
	return Reading{
		Unanswered:    m.unanswered.Load(),
		Rate:          float64(m.stored.Load()) / averagingTime.Seconds(),
		RoundTrip:     roundTrip,
		Fastest:       max(m.fastest.Lowest(), roundTrip),
		Slowest:       time.Duration(m.slowest.Load()),
		SinceOverflow: age(now, m.overflowedAt.Load()),
		TimedOutAfter: time.Duration(m.lateAfter.Load()),
		SinceTimeout:  age(now, m.lateAt.Load()),
	}
}

func age(now time.Duration, at int64) time.Duration {
	if at == 0 {
		return Never
	}
	return now - time.Duration(at)
}

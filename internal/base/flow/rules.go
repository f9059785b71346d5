package flow

import (
	"math"
	"slices"
	"time"
)

// Never is the age of an event that has not happened.
const Never = time.Duration(math.MaxInt64)

const (
	// minQueueDelay is the latency, beyond the round trip, below which a timeout never shows an overload.
	minQueueDelay = 100 * time.Millisecond
	// timeLeftDivisor limits a queue to a part of a write's time. The rest is left for stalls, and for a second round trip.
	timeLeftDivisor = 4
	// shareDivisor leaves most of a buffer for the slowest owner, which also gets the writes that the others can take.
	shareDivisor = 4
	// relaxTime is the time in which a limit doubles while the buffer does not overflow. A limit that is too low would
	// otherwise refuse writes forever.
	relaxTime = 4 * time.Second
	// minBacklog is what an owner may have unanswered however slow it is, so that its rate can recover from zero.
	minBacklog = 64 << 10
	// maxCostRatio is how many times a write's own cost the writes under way count against it, at most.
	maxCostRatio = 4
	// forgetAfter is the time after which a failure sets no limit at all.
	forgetAfter = 30 * time.Second
	// minCalmTime is how long an owner must stay below its limit to show that it keeps up with all writes.
	minCalmTime = 500 * time.Millisecond
	// maxStreakGap is the pause after which an owner's queue is assumed to have drained.
	maxStreakGap = 100 * time.Millisecond
	// maxBurstTime is how long writes must keep finding an owner at its limit before they are refused.
	maxBurstTime = 50 * time.Millisecond
)

const (
	// maxBulkDelay is how long bulk writes may make other writes wait at an owner.
	maxBulkDelay = 100 * time.Millisecond
	// workPerWAL is about how long an owner works on a batch, as a multiple of the time until it answers. The rest is for the
	// flush and the compactions.
	workPerWAL = 3
	// minOwnFraction bounds an estimate that is too low when a load begins.
	minOwnFraction = 0.1
	// maxBulkFill is the part of an owner's buffer that the bulk writes of all coordinators may fill.
	maxBulkFill = 0.85
	// minDistance is the round trip from which bulk writes are mostly on their way, rather than in the owner's buffer.
	minDistance = 10 * time.Millisecond
	// distantSlack is the latency, beyond two round trips, up to which a distant owner counts as keeping up.
	distantSlack = 50 * time.Millisecond
	// hungFactor is how many times the latency of the other owners a silence must last, so that large batches do not look like a hang.
	hungFactor = 4
)

// A Reading is what a coordinator knows about one owner.
type Reading struct {
	// Unanswered is the cost of the writes under way, and Rate is the cost that the owner has lately stored per second.
	Unanswered int64
	Rate       float64
	// RoundTrip is the latency of the network. Fastest is that of a write which meets no queue, and Slowest is the recent peak.
	RoundTrip, Fastest, Slowest time.Duration
	// SinceOverflow and SinceTimeout are the ages of the last signs of overload, or Never.
	SinceOverflow, SinceTimeout time.Duration
	// TimedOutAfter is how long the most patient of the writes that timed out has waited.
	TimedOutAfter time.Duration
}

// A Buffer describes an owner's WAL buffer, which all coordinators share.
type Buffer struct {
	Bytes        int64
	Coordinators int
	// Standbys is the number of coordinators that store no data.
	Standbys int
}

// share returns one coordinator's part of the buffer. The rest is left for repairs and for writes that exceed a limit.
func (b Buffer) share() float64 { return 0.75 * float64(b.Bytes) / float64(b.Coordinators) }

// storedIn returns the cost that the owner stores in the given time.
func (r Reading) storedIn(d time.Duration) float64 { return r.Rate * d.Seconds() }

// latencyWith returns the latency of a write that waits in a queue for the given time. A write may wait for one sync before
// its own, so a slow disk needs more time even without a queue.
func (r Reading) latencyWith(queued time.Duration) time.Duration {
	return r.RoundTrip + max(queued, 3*(r.Fastest-r.RoundTrip))
}

// isOverloadedFor reports whether the owner has lately refused a write, or made one time out. The timeouts of much less patient
// callers say nothing about a write with the given time, because a short stall causes them too.
func (r Reading) isOverloadedFor(timeLeft time.Duration) bool {
	return r.SinceOverflow < forgetAfter || (r.SinceTimeout < forgetAfter && timeLeft <= 2*r.TimedOutAfter)
}

// hasRoom reports whether the owner is expected to store a further write within timeLeft, without overflowing its buffer.
func (r Reading) hasRoom(timeLeft time.Duration, b Buffer) bool {
	if !r.isOverloadedFor(timeLeft) {
		return true
	}
	inTime := max(r.storedIn(r.latencyWith((timeLeft-r.RoundTrip)/timeLeftDivisor)), minBacklog)
	inBuffer := r.queueLimit(b) + r.storedIn(r.RoundTrip)
	return float64(r.Unanswered) < min(inTime, inBuffer)
}

// queueLimit returns the cost of the single writes that may wait in the owner's buffer. Any number of standbys may be idle, so
// writes that meet no queue may use their shares too.
func (r Reading) queueLimit(b Buffer) float64 {
	withoutStandbys := Buffer{Bytes: b.Bytes, Coordinators: max(b.Coordinators-b.Standbys, 1)}
	unqueued := min(r.storedIn(r.latencyWith(0)-r.RoundTrip), r.bufferLimit(withoutStandbys)/shareDivisor)
	return max(r.bufferLimit(b)/shareDivisor, unqueued)
}

// backlogFor returns the part of the unanswered cost that counts against a further write. A few large values would otherwise
// cause the refusal of all small writes, which frees almost nothing.
func (r Reading) backlogFor(cost, unansweredWrites int64, timeLeft time.Duration) int64 {
	if wouldTimeOut := float64(r.Unanswered) > r.storedIn(timeLeft); wouldTimeOut {
		return r.Unanswered
	}
	return min(r.Unanswered, unansweredWrites*maxCostRatio*cost)
}

// bufferLimit returns the cost that may wait in the owner's buffer. There is no limit unless the buffer has overflowed.
func (r Reading) bufferLimit(b Buffer) float64 {
	if r.SinceOverflow >= forgetAfter {
		return math.Inf(1)
	}
	return b.share() * math.Exp2(float64(r.SinceOverflow)/float64(relaxTime))
}

// blamesOverload reports whether a timeout after the time waited shows an overload. The latency of an overloaded owner rises
// towards the timeout. An owner that hangs, is cut off or loses messages answers quickly or not at all.
func (r Reading) blamesOverload(waited time.Duration) bool {
	return IsNearTimeout(r.Slowest-r.RoundTrip, waited-r.RoundTrip)
}

// IsNearTimeout reports whether an owner's delay is long enough to explain a timeout after the time waited.
func IsNearTimeout(delay, waited time.Duration) bool { return delay >= max(waited/2, minQueueDelay) }

// hasCaughtUp reports whether an owner's failures were due to a stall or a peak that has passed. Their limit must then end, or
// the next short stall would refuse writes that can succeed. sinceTrouble is the time since a write failed or found the owner
// at its limit, and queued is how long the latest write has waited.
func hasCaughtUp(sinceTrouble, queued time.Duration) bool {
	return sinceTrouble >= minCalmTime && queued < minQueueDelay/2
}

// A streak is a span of time in which writes kept finding an owner at its limit.
type streak struct{ since, last time.Duration }

// extend returns the streak after a further such write.
func (s streak) extend(now time.Duration) streak {
	if s.last == 0 || now-s.last > maxStreakGap {
		return streak{since: now, last: now}
	}
	return streak{since: s.since, last: now}
}

// mayBeBurst reports whether the streak is too short to show a standing queue.
func (s streak) mayBeBurst() bool { return s.last-s.since < maxBurstTime }

// bulkWindow returns the cost of the bulk writes that may be under way to the owner. ownFraction is this coordinator's part
// of all bulk writes.
func (r Reading) bulkWindow(b Buffer, ownFraction float64) float64 {
	queued := max(b.share(), ownFraction*maxBulkFill*float64(b.Bytes))
	if isOnlyDistant := r.RoundTrip >= minDistance && r.Slowest < 2*r.RoundTrip+distantSlack; isOnlyDistant {
		queued = math.Inf(1)
	}
	return min(queued, r.bufferLimit(b)) + r.storedIn(r.RoundTrip)
}

// delaysCallers reports whether the bulk writes under way keep other writes waiting at the owner for long.
func (r Reading) delaysCallers() bool {
	longest := r.latencyWith(maxBulkDelay)
	return r.Slowest > longest && float64(r.Unanswered) > r.storedIn(longest)
}

// A bulkWait describes the owners of a waiting batch.
type bulkWait struct {
	owners int
	// latencies holds the recent peak of each owner that is behind.
	latencies []time.Duration
}

// isOver reports whether a batch must stop waiting. After half of its time it no longer waits for a minority. If most owners
// are behind, sending it early would only overflow their buffers, so it waits for as long as it could still succeed.
func (w bulkWait) isOver(waited, timeout time.Duration) bool {
	if waited < timeout/2 {
		return false
	}
	if 2*len(w.latencies) <= w.owners {
		return true
	}
	return timeout-waited <= max(2*slices.Min(w.latencies), timeout/4)
}

// A progress describes how an owner answers bulk writes.
type progress struct {
	// silence is how long the owner has had batches without storing one, and slowest is its recent peak latency.
	silence, slowest time.Duration
}

// isHungAmong reports whether the owner has long been silent, although half of a batch's owners answer much sooner.
func (p progress) isHungAmong(owners []progress) bool {
	prompt := 0
	for _, o := range owners {
		if hungFactor*max(o.silence, o.slowest) < p.silence {
			prompt++
		}
	}
	return p.silence >= maxHeldTime && 2*prompt >= len(owners)
}

// keepsHalfPace reports whether an owner is fast enough for bulk writes to wait for it.
func keepsHalfPace(sent, storedInTime int64) bool { return 2*storedInTime >= sent }

// nextHeldTime updates how much longer a Gate has held the quorums idle than they have worked. Zero means that they work at
// least half of the time.
//
// A coordinator sees the quorums work only while its own batches wait. It misses their background work, and the batches
// of other coordinators, so it scales the time that it sees.
func nextHeldTime(held, elapsed time.Duration, isHolding bool, ownFraction float64) time.Duration {
	if isHolding {
		return min(held+elapsed, maxHeldTime)
	}
	scale := workPerWAL / max(ownFraction, minOwnFraction)
	return max(held-time.Duration(scale*float64(min(elapsed, maxHeldTime))), 0)
}

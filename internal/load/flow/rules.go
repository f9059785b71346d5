package flow

import (
	"math"
	"time"
)

const (
	// CalmTime is how long a limit lasts after the last write that failed or reached it.
	CalmTime = time.Second
	// maxLimitTime ends a limit although writes still reach it, because that proves no overload.
	maxLimitTime = 30 * time.Second
	// minFailures keeps the first few writes to an idle owner from setting a limit.
	minFailures = 5
	// minFailingTime is how long a series of failures must last, and the pause that ends one of overflows. Bursts thus set no limit.
	minFailingTime = 250 * time.Millisecond
	// minBacklog is what an owner may have unanswered under any limit, so that its rate can recover from zero.
	minBacklog = 64 << 10
	// timeLeftDivisor limits a queue to a part of a write's time. The rest is left for stalls, and for a second round trip.
	timeLeftDivisor = 4
	// latencyFactor is how many times an owner's lowest latency a limit adds. A write can wait for one sync before its own, and the
	// rest lets the rate grow.
	latencyFactor = 4
	// overflowDivisor leaves most of a buffer for the slowest owner, which also gets the writes that the others can take.
	overflowDivisor = 12
	// relaxTime is the time in which the limit after an overflow doubles.
	relaxTime = 4 * time.Second
	// maxCostRatio is how many times a write's own cost each write under way counts against it, at most.
	maxCostRatio = 4
	// maxFill is the part of an owner's buffer that the bulk writes of all coordinators may fill.
	maxFill = 0.85
	// backlogFactor is how many times the others' backlog a full owner must have before a batch goes without it.
	backlogFactor = 4
	// minDistance is the round trip from which an owner can count as distant, and distanceDivisor relates it to a timeout.
	minDistance     = 10 * time.Millisecond
	distanceDivisor = 32
	// sharedBufferBytes is the part of a buffer that bulk writes use beside other writes, because those queue behind them.
	sharedBufferBytes = 3 << 20
	// startFill replaces maxFill when a load begins beside other writes, because its owner's rate is not known yet.
	startFill = 0.75
	// maxSharedQueueTime lets sharedBufferBytes grow with an owner's rate, so that slow syncs alone do not hold a load back.
	maxSharedQueueTime = 100 * time.Millisecond
	// maxBurstTime is how long an owner must have had bulk writes without a pause before they count as a load.
	maxBurstTime = 500 * time.Millisecond
	// maxHurriedSyncs is the longest timeout of a hurried batch, as a multiple of the lowest latency of the other writes.
	maxHurriedSyncs = 8
	// sharingTime is how long a buffer counts as shared after the last other write. It spans the pause between the renewals of a lock.
	sharingTime = 10 * time.Second
	// crowdedWindowBytes replaces sharedBufferBytes for a while once another call has failed behind a load.
	crowdedWindowBytes = 384 << 10
	// minCrowdedTime and maxCrowdedTime bound that while. It grows by crowdedTimeFactor each time that calls fail again after it.
	minCrowdedTime    = time.Second
	maxCrowdedTime    = 2 * time.Minute
	crowdedTimeFactor = 12
)

// A history describes what became of the recent writes to one owner.
type history struct {
	// storedCost and failedCost sum the cost of recent messages, and failures counts the latter. All three decay.
	storedCost, failedCost, failures float64
	// storingTime is the time in which storedCost has accumulated, without the pauses between writes. It decays too.
	storingTime time.Duration
	// fastest is the latency of a write that meets no queue. It only ever raises a limit.
	fastest time.Duration
	// storedSentAt is when a recently stored write was sent.
	storedSentAt time.Duration
	// failingSince and failedAt are the start and the end of the latest series of failures.
	failingSince, failedAt time.Duration
	// limitedAt is when most writes last failed, and reachedAt is when the limit last held a write back.
	limitedAt, reachedAt time.Duration
	// longestWait is the longest wait among the failures that have set the limit.
	longestWait time.Duration
	// overflowedAt is when a write last failed because the owner's queue was full. overflowBacklog is the highest cost that the
	// owner had unanswered in that series of overflows.
	overflowedAt    time.Duration
	overflowBacklog int64
}

// Forever is the wait of a write that an owner has refused, since no timeout would have been long enough.
const Forever = time.Duration(math.MaxInt64)

// A Failure describes a message whose writes have missed their level because of an owner.
type Failure struct {
	Cost int64
	// Waited is how long the writes waited for the owner in vain, or Forever.
	Waited time.Duration
	// IsShared is set if this node's own replica was behind too.
	IsShared bool
}

// afterFailure returns the history after a further failure. storedAt is when the owner last stored a write, and unanswered is
// the cost of the writes that are still under way to it.
func (h history) afterFailure(now time.Duration, f Failure, storedAt time.Duration, unanswered int64) history {
	// A write that a much later one has overtaken was lost, and did not wait in a queue.
	if f.Waited != Forever && age(now, h.storedSentAt) < f.Waited/2 {
		return h
	}
	pauseBetweenSeries := CalmTime
	if f.Waited == Forever {
		pauseBetweenSeries = minFailingTime
		h = h.afterOverflow(now, unanswered)
	}
	if age(now, h.failedAt) >= pauseBetweenSeries {
		h.failingSince = now
	}
	h.failedAt = now
	h.failures++
	h.failedCost += float64(f.Cost)
	mostFail := h.failedCost > h.storedCost && h.failures >= minFailures && now-h.failingSince >= minFailingTime
	// An owner that neither stores nor refuses writes is hung or unreachable, and a limit would not help it. However, the late
	// answers of other members never arrive, so this node's own replica stands for them.
	isSilent := !f.IsShared && max(storedAt, h.overflowedAt) < h.failingSince-f.Waited/2
	if isSilent || !mostFail {
		return h
	}
	if !h.isLimited(now) {
		h.longestWait = 0
	}
	h.longestWait = max(h.longestWait, f.Waited)
	h.limitedAt = now
	return h
}

func (h history) afterOverflow(now time.Duration, unanswered int64) history {
	if age(now, h.overflowedAt) >= CalmTime {
		h.overflowBacklog = 0
	}
	h.overflowedAt = now
	h.overflowBacklog = max(h.overflowBacklog, unanswered)
	return h
}

func (h history) isLimited(now time.Duration) bool {
	return age(now, h.limitedAt) < maxLimitTime && age(now, max(h.limitedAt, h.reachedAt)) < CalmTime
}

// hasRecovered reports whether the owner has stored a write that was sent after the last failure.
func (h history) hasRecovered() bool { return h.storedSentAt > h.failedAt }

// limit returns the cost that the owner may have unanswered when a further write is sent.
func (h history) limit(now, timeLeft time.Duration) float64 {
	// The timeouts of much less patient callers say nothing about this write.
	if !h.isLimited(now) || timeLeft/2 > h.longestWait {
		return math.Inf(1)
	}
	allowed := timeLeft / timeLeftDivisor
	// A write takes time even without a queue. A limit that ignored this would lower the rate, and so lower itself. However, the
	// queue must drain first.
	if h.hasRecovered() {
		allowed += latencyFactor * h.fastest
	}
	return min(max(h.costStoredIn(allowed), minBacklog), h.limitAfterOverflow(now))
}

// bulkLimit is like limit, for a batch. An owner keeps its rate while all its writes are late, and batches at that rate would
// prevent its queue from draining.
func (h history) bulkLimit(now, timeout time.Duration) float64 {
	if h.hasRecovered() {
		return h.limit(now, timeout)
	}
	return h.limit(now, timeout) / 2
}

// costInTransit returns what the owner has unanswered at its current rate, if writes wait for at most maxSharedQueueTime in a queue.
// Each write may also wait for one sync before its own, and a third lets the rate grow.
//
// A load's own queue can raise its lowest latency, and so its window. Once the load has crowded other calls out, or has outlasted
// its first samples, otherFastest therefore counts too. It is the lowest latency of the other writes, or 0.
func (h history) costInTransit(loadTime, otherFastest time.Duration, isCrowding bool) float64 {
	fastest := h.fastest
	if otherFastest > 0 && (isCrowding || loadTime >= maxLimitTime) {
		fastest = min(fastest, otherFastest)
	}
	return h.costStoredIn(3*fastest + maxSharedQueueTime)
}

// costOnTheWire returns what may be on its way to the owner and back, where it takes no space in the buffer. It exceeds the current
// rate by half, so that the rate can grow.
func (h history) costOnTheWire(roundTrip time.Duration) float64 {
	return 1.5 * h.costStoredIn(roundTrip)
}

// afterDecay returns the history at an acknowledgement that took the given time, and that follows the last decay by elapsed.
func (h history) afterDecay(elapsed, took time.Duration) history {
	kept := decayAfter(elapsed, averagingTime)
	h.storedCost *= kept
	h.failedCost *= kept
	h.failures *= kept
	// A pause between writes says nothing about the owner's rate, and a stall must not lower it for long.
	busy := min(elapsed, max(took, decayInterval))
	h.storingTime = min(time.Duration(kept*float64(h.storingTime))+busy, averagingTime)
	return h
}

// costStoredIn returns what the owner stores in the given time, while it has writes to store.
func (h history) costStoredIn(d time.Duration) float64 {
	return h.storedCost * float64(d) / float64(max(h.storingTime, decayInterval))
}

// limitAfterOverflow returns the cost that is expected to fit into the owner's buffer. It starts from what this coordinator had
// there at the overflow, so it does not depend on how many members are idle.
func (h history) limitAfterOverflow(now time.Duration) float64 {
	doublings := float64(age(now, h.overflowedAt)) / float64(relaxTime)
	return float64(max(h.overflowBacklog/overflowDivisor, minBacklog)) * math.Exp2(doublings)
}

// backlogFor returns the part of the unanswered cost that counts against a further write. A few large values would otherwise
// cause the refusal of all small writes, which frees almost nothing.
func backlogFor(cost, unansweredCost, unansweredWrites int64) float64 {
	return float64(min(unansweredCost, unansweredWrites*maxCostRatio*cost))
}

// A Buffer describes an owner's WAL buffer, which all coordinators share.
type Buffer struct {
	Bytes        int64
	Coordinators int
}

// share returns the part of the buffer that is safe to use even if all coordinators are busy.
func (b Buffer) share() float64 { return maxFill * float64(b.Bytes) / float64(b.Coordinators) }

// window returns the cost of the bulk writes that a coordinator may have under way to one owner. own and foreign are the
// recent traffic of that coordinator and of the others.
func (b Buffer) window(own, foreign float64) float64 {
	return max(b.share(), maxFill*float64(b.Bytes)*own/(own+foreign+1))
}

// isCrowdedOut reports whether a call that has waited in vain for an owner might have succeeded beside fewer bulk writes.
// backlog is the cost of those from this coordinator, and ownFraction is its part of all bulk traffic.
func isCrowdedOut(waited time.Duration, backlog int64, ownFraction float64) bool {
	isLarge := backlog > crowdedWindowBytes && float64(backlog) > ownFraction*sharedBufferBytes/2
	// A smaller window still allows a queue of maxSharedQueueTime, so it does not help a less patient call.
	return waited >= maxSharedQueueTime && isLarge
}

// A crowding is a period in which a load gives way to other calls.
type crowding struct{ failedAt, length time.Duration }

func (c crowding) isInForce(now time.Duration) bool { return age(now, c.failedAt) < c.length }

// afterFailure returns the period after a further call was crowded out. A stall of the disks looks the same, so the period is
// long only if calls keep failing soon after it ends.
func (c crowding) afterFailure(now time.Duration) crowding {
	switch {
	case c.isInForce(now):
		return crowding{now, c.length}
	case age(now, c.failedAt) < c.length+maxLimitTime:
		return crowding{now, min(crowdedTimeFactor*c.length, maxCrowdedTime)}
	}
	return crowding{now, minCrowdedTime}
}

// isHurriedBurst reports whether a batch need not leave space for other calls. A burst soon ends by itself, and under slow syncs
// a hurried batch could fail if it waited. otherFastest is the lowest latency of the other writes.
func isHurriedBurst(loadTime, timeout, otherFastest time.Duration) bool {
	return loadTime < maxBurstTime && timeout <= maxHurriedSyncs*otherFastest
}

// windowBeside returns what other writes with the given cost leave of a window. A batch keeps half, so that it does not starve.
func windowBeside(window float64, otherCost int64) float64 {
	return max(window-float64(otherCost), window/2)
}

// limitBeside returns the limit of the batches beside other writes with the given cost. If those alone exceed the coordinator's
// share, they cause most failures, and a lower limit would only starve the batches.
func (b Buffer) limitBeside(limit float64, otherCost int64) float64 {
	if float64(otherCost) > b.share() {
		return max(limit, b.share())
	}
	return limit
}

// sharedWindow returns the cost of the bulk writes that keeps the owner's queue short for other writes. inTransit is the owner's
// costInTransit.
func (b Buffer) sharedWindow(ownFraction, inTransit float64) float64 {
	part := max(ownFraction, 1/float64(b.Coordinators))
	return max(maxFill*part*sharedBufferBytes, inTransit)
}

// startWindow returns the cost with which a load begins beside other writes.
func (b Buffer) startWindow() float64 { return startFill * float64(b.Bytes) / float64(b.Coordinators) }

// isDistant reports whether a batch should avoid waiting for an owner's window, which costs it at least a round trip. A patient
// batch loses less by waiting than by an overflow.
func isDistant(roundTrip, timeout time.Duration) bool {
	return roundTrip >= max(minDistance, timeout/distanceDivisor)
}

// An ownerState describes one owner of a batch that waits.
type ownerState struct {
	isDistant bool
	// isFull is set if the batch exceeds the owner's window.
	isFull bool
	// isClosed is set if the batch exceeds a limit that failures have set, or if an earlier batch waits for the owner.
	isClosed bool
}

// findObstacles returns the indexes of the owners that cannot take a batch now. The writes to a distant owner may just be
// on their way, so its window counts only if most nearby owners are full too.
func findObstacles(owners []ownerState) (indexes []int) {
	nearby := 0
	nearbyFull := 0
	for _, o := range owners {
		if o.isDistant {
			continue
		}
		nearby++
		if o.isFull || o.isClosed {
			nearbyFull++
		}
	}
	for i, o := range owners {
		windowCounts := !o.isDistant || 2*nearbyFull > nearby
		if o.isClosed || (o.isFull && windowCounts) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// isNearlyAsFull reports whether an owner has too much backlog to make up for one that a batch skips. Among such owners,
// different batches would skip different ones, and every buffer would overflow.
func isNearlyAsFull(backlog, skippedBacklog int64) bool {
	return backlogFactor*backlog > skippedBacklog
}

// decayAfter returns the factor by which a sum with the given time constant shrinks in the elapsed time.
func decayAfter(elapsed, timeConstant time.Duration) float64 {
	return math.Exp(-float64(elapsed) / float64(timeConstant))
}

func age(now, at time.Duration) time.Duration {
	if at == 0 {
		return Forever
	}
	return now - at
}

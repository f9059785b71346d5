package flow

import (
	"context"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
)

const (
	// trafficTime is the time constant with which a Gate forgets past bulk writes.
	trafficTime = 2 * time.Second
	// maxChecked limits the waiting batches that a Gate checks after each change, so that a long queue costs no more.
	maxChecked = 16
	// checksPerTimeout sets how often a waiting batch wakes up by itself.
	checksPerTimeout = 8
)

// A Gate makes bulk writes queue at the coordinator, instead of overflowing the WAL buffers of the owners that they need.
type Gate struct {
	// Now returns the time since the coordinator started.
	Now func() time.Duration
	// ServedCost returns the cost of all batches of writes that this node has received from other coordinators.
	ServedCost func() uint64

	mu      sync.Mutex
	waiting []*Batch // in order of arrival
	awaited []*Owner // the owners for which the checked batches wait
	// own and foreign are decaying sums of the bytes that a typical owner gets from this coordinator and from the others.
	own, foreign float64
	served       uint64 // the last result of ServedCost
	updatedAt    time.Duration
}

// A Batch is one bulk write.
type Batch struct {
	Parts  []Part
	Buffer Buffer
	// CanDoWithout reports whether the batch can reach its level without the given owners.
	CanDoWithout func([]*Owner) bool

	arrivedAt, timeout time.Duration
	entered            chan struct{}
}

// A Part is what a Batch sends to one owner.
type Part struct {
	Owner     *Owner
	Cost      int64
	RoundTrip time.Duration

	admittedAt time.Duration
	siblings   int // the number of parts of its batch
}

// Enter waits until enough owners can take b, for at most three quarters of the timeout. If it waits in vain, it returns the
// owners that are behind. In both cases, the caller must call Release for each part.
func (g *Gate) Enter(ctx context.Context, b *Batch, timeout time.Duration) (behind []*Owner) {
	giveUpAt := time.Now().Add(timeout - timeout/4)
	b.arrivedAt = g.Now()
	b.timeout = timeout
	b.entered = make(chan struct{})
	g.update(func(time.Duration) { g.waiting = append(g.waiting, b) })
	for ctx.Err() == nil && time.Now().Before(giveUpAt) {
		nextCheck := time.Now().Add(max(timeout/checksPerTimeout, time.Millisecond))
		if _, err := run.Wait(ctx, run.Earlier(nextCheck, giveUpAt), b.entered); err == nil {
			return nil
		}
		// Under a limit, a batch needs most of its time after it is sent.
		if b.needs(func(o *Owner) bool { return o.Bulk.read().isLimited(g.Now()) }) {
			break
		}
		// The batches of coordinators that began at the same moment have arrived by now. Without any, the whole buffer is free.
		// The update also notices an owner that has begun to hang.
		g.update(func(time.Duration) { g.own = max(g.own, writeOverhead) })
	}
	g.update(func(now time.Duration) {
		if i := slices.Index(g.waiting, b); i >= 0 {
			// The batch has waited long enough to ignore the order.
			g.awaited = nil
			behind = g.findObstaclesLocked(b, now)
			g.admitLocked(i, now)
		}
	})
	return behind
}

// NeedsBusyOwners reports whether b needs owners that have a limit, or have stalled with earlier bulk writes.
func (b *Batch) NeedsBusyOwners(now time.Duration) bool {
	return b.needs(func(o *Owner) bool {
		hasStalled := o.Bulk.unanswered.Load() > 0 && !o.isStoring(now)
		return hasStalled || o.Bulk.read().isLimited(now)
	})
}

// needs reports whether b cannot reach its level without the owners that meet a condition.
func (b *Batch) needs(meets func(*Owner) bool) bool {
	var owners []*Owner
	for i := range b.Parts {
		// The Gate may be changing the other fields of the part.
		if o := b.Parts[i].Owner; meets(o) {
			owners = append(owners, o)
		}
	}
	return len(owners) > 0 && !b.CanDoWithout(owners)
}

// Release records that a part is no longer under way.
func (g *Gate) Release(p Part, wasSent bool) {
	g.update(func(now time.Duration) {
		p.Owner.admitted -= p.Cost
		p.Owner.releasedAt = now
		if wasSent {
			// Foreign bytes count from their arrival, so these must not look newer because their answer was slow.
			g.own += decayAfter(now-p.admittedAt, trafficTime) * float64(p.Cost) / float64(p.siblings)
		}
	})
}

// RecordOtherFailure records that a call which is no bulk write has failed after waiting for o.
func (g *Gate) RecordOtherFailure(o *Owner, waited time.Duration) {
	backlog := o.Bulk.unanswered.Load()
	if backlog == 0 {
		return
	}
	g.update(func(now time.Duration) {
		if isCrowdedOut(waited, backlog, g.ownFractionLocked()) {
			o.crowding = o.crowding.afterFailure(now)
		}
	})
}

// ownFractionLocked returns this coordinator's part of the recent bulk writes, or 1 if there were none.
func (g *Gate) ownFractionLocked() float64 { return (g.own + 1) / (g.own + g.foreign + 1) }

// update runs change under the lock, and then admits the batches that fit.
func (g *Gate) update(change func(now time.Duration)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.Now()
	served := g.ServedCost()
	kept := decayAfter(now-g.updatedAt, trafficTime)
	g.own *= kept
	// Bytes that arrived during a long pause are mostly old, so they decay too.
	g.foreign = kept * (g.foreign + float64(served-g.served))
	g.served = served
	g.updatedAt = now
	change(now)
	g.admitWaitingLocked(now)
}

// admitWaitingLocked checks the oldest batches and the newest one.
func (g *Gate) admitWaitingLocked(now time.Duration) {
	g.awaited = g.awaited[:0]
	for i := 0; i < len(g.waiting); {
		if i >= maxChecked {
			i = len(g.waiting) - 1
		}
		b := g.waiting[i]
		obstacles := g.findObstaclesLocked(b, now)
		if len(obstacles) == 0 || (g.mayOvertakeLocked(b, now) && b.maySkipLocked(obstacles)) {
			g.admitLocked(i, now)
			continue
		}
		for _, o := range obstacles {
			if !slices.Contains(g.awaited, o) {
				o.Bulk.KeepLimit(now)
				g.awaited = append(g.awaited, o)
			}
		}
		i++
	}
}

// mayOvertakeLocked reports whether b may pass the earlier batches. It does not take the space for which they wait, or a load would
// starve those that are larger or need more owners. However, it does not queue behind a hung owner.
func (g *Gate) mayOvertakeLocked(b *Batch, now time.Duration) bool {
	isAwaited := func(p Part) bool { return slices.Contains(g.awaited, p.Owner) && p.Owner.isStoring(now) }
	return !slices.ContainsFunc(b.Parts, isAwaited)
}

// maySkipLocked reports whether b can reach its level without the given owners, and without those that are nearly as full.
func (b *Batch) maySkipLocked(obstacles []*Owner) bool {
	skippedBacklog := obstacles[0].admitted
	for _, o := range obstacles {
		skippedBacklog = min(skippedBacklog, o.admitted)
	}
	return !b.needs(func(o *Owner) bool {
		return slices.Contains(obstacles, o) || isNearlyAsFull(o.admitted, skippedBacklog)
	})
}

// findObstaclesLocked returns the owners that cannot take b now.
func (g *Gate) findObstaclesLocked(b *Batch, now time.Duration) (obstacles []*Owner) {
	states := make([]ownerState, len(b.Parts))
	for i, p := range b.Parts {
		states[i] = g.checkOwnerLocked(b, p, now)
	}
	for _, i := range findObstacles(states) {
		obstacles = append(obstacles, b.Parts[i].Owner)
	}
	return obstacles
}

// checkOwnerLocked compares a part of b with the window and the limit of its owner.
func (g *Gate) checkOwnerLocked(b *Batch, p Part, now time.Duration) ownerState {
	o := p.Owner
	h := o.Bulk.read()
	onTheWire := h.costOnTheWire(p.RoundTrip)
	isCrowding := o.crowding.isInForce(now)
	otherFastest := o.Writes.fastest.Lowest()
	inTransit := h.costInTransit(now-o.busySince, otherFastest, isCrowding)
	waited := now - b.arrivedAt

	// Other writes use the same buffer, also those that a batch repeats one by one.
	otherCost := o.Writes.unanswered.Load()
	window := windowBeside(b.Buffer.window(g.own, g.foreign), otherCost)
	mustShare := !isHurriedBurst(now-o.busySince, b.timeout, otherFastest)
	if mustShare && o.hasOtherWrites(now) {
		shared := b.Buffer.sharedWindow(g.ownFractionLocked(), inTransit)
		if !o.isRateKnown() {
			shared = max(shared, b.Buffer.startWindow())
		}
		window = min(window, shared)
	}

	// Waiting costs less than a refusal, so one failure from an overflow is enough to limit the batches.
	limit := min(h.bulkLimit(now, b.timeout), max(h.limitAfterOverflow(now), b.Buffer.share(), onTheWire))
	limit = b.Buffer.limitBeside(limit, otherCost)
	// A batch gives way for only half of its time, so that the failures of other calls do not get it refused.
	if mustShare && isCrowding && waited < b.timeout/2 {
		// This ignores the round trip, which a load lengthens if it fills the link.
		limit = min(limit, max(crowdedWindowBytes, inTransit))
	}
	return ownerState{
		isDistant: isDistant(p.RoundTrip, b.timeout),
		isFull:    p.exceeds(max(window, onTheWire)),
		isClosed:  p.exceeds(limit) || slices.Contains(g.awaited, o),
	}
}

// exceeds reports whether p would take its owner above the given cost. An idle owner takes a part of any size.
func (p Part) exceeds(cost float64) bool {
	return p.Owner.admitted > 0 && float64(p.Owner.admitted+p.Cost) > cost
}

// admitLocked lets the waiting batch with the given index enter.
func (g *Gate) admitLocked(index int, now time.Duration) {
	b := g.waiting[index]
	g.waiting = slices.Delete(g.waiting, index, index+1)
	for i := range b.Parts {
		p := &b.Parts[i]
		p.siblings = len(b.Parts)
		p.admittedAt = now
		// A batch that was already waiting at the last release continues the load.
		if p.Owner.admitted == 0 && b.arrivedAt > p.Owner.releasedAt {
			p.Owner.busySince = now
		}
		p.Owner.admitted += p.Cost
	}
	close(b.entered)
}

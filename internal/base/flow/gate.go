package flow

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"example.com/kvstore/internal/base/run"
)

const (
	// maxHeldTime is how much longer than the quorums have worked a Gate may hold them idle. A hung owner delays a load by
	// that time.
	maxHeldTime = 2 * time.Second
	// reviewInterval is how often a Gate checks whether an ignored owner keeps up again.
	reviewInterval = 2 * time.Second
	// trafficTime is the time constant with which a Gate forgets past bulk writes.
	trafficTime = 2 * time.Second
	// pollInterval is how often a waiting batch checks for maxHeldTime.
	pollInterval = 100 * time.Millisecond
	// maxOvertaken limits the waiting batches that a batch for other owners may pass, so that a long queue costs no more.
	maxOvertaken = 16
)

// A Gate makes bulk writes wait for the slowest of their owners, so that they queue at the coordinator instead of
// overflowing a WAL buffer. It ignores owners that would hold the writes below half the pace of their quorums.
type Gate struct {
	// Now returns the time since the coordinator started.
	Now func() time.Duration
	// ServedCost returns the cost of all batches of writes that this node has received from other coordinators.
	ServedCost func() uint64

	mu      sync.Mutex
	waiting []*Batch // in order of arrival
	working int      // the number of batches that await their quorum
	// held grows while batches wait and none is working, and shrinks otherwise.
	held, updatedAt time.Duration
	// own and foreign are decaying sums of the bytes that a typical owner gets from this coordinator and from the others.
	own, foreign float64
	served       uint64 // the last result of ServedCost
}

// bulkState is what a Gate knows about one owner.
type bulkState struct {
	meter   Meter
	ignored bool
	// storedAt is when the owner last stored a batch, and busySince when it last got one while it had none.
	storedAt, busySince time.Duration
	// sent and stored count the cost of the owner's batches since reviewedAt. Late answers do not count as stored.
	sent, stored int64
	reviewedAt   time.Duration
}

// A Batch is one bulk write.
type Batch struct {
	Parts  []Part
	Buffer Buffer

	arrivedAt time.Duration
	entered   chan struct{}
}

// A Part is what a Batch sends to one owner.
type Part struct {
	Owner     *Owner
	RoundTrip time.Duration
	Cost      int64
	// IsBehind is set by Enter if the batch has waited in vain, although the owner was storing other batches.
	IsBehind bool

	siblings int // the number of parts of its batch
}

// Enter waits until b fits into the windows of its owners, or can wait no longer. In each case, the caller must then call
// Release for each part, and Leave when it stops waiting for the quorum. deadline is that of the call.
func (g *Gate) Enter(ctx context.Context, b *Batch, deadline time.Time) {
	b.entered = make(chan struct{})
	for i := range b.Parts {
		b.Parts[i].siblings = len(b.Parts)
	}
	timeout := deadline.Sub(run.Now())
	g.update(func(now time.Duration) {
		b.arrivedAt = now
		g.waiting = append(g.waiting, b)
	})
	for {
		if _, err := run.Wait(ctx, run.Now().Add(min(pollInterval, max(timeout/8, time.Millisecond))), b.entered); err == nil {
			return
		}
		g.update(func(now time.Duration) {
			i := slices.Index(g.waiting, b)
			if i < 0 {
				return
			}
			w := g.reviewWaitLocked(b, now)
			if ctx.Err() != nil || w.isOver(now-b.arrivedAt, timeout) {
				g.waiting = slices.Delete(g.waiting, i, i+1)
				g.admitLocked(b, now)
				return
			}
			for i := range b.Parts {
				b.Parts[i].IsBehind = false
			}
		})
	}
}

// reviewWaitLocked marks the parts of a waiting batch whose owners are behind.
func (g *Gate) reviewWaitLocked(b *Batch, now time.Duration) bulkWait {
	w := bulkWait{owners: len(b.Parts)}
	for i := range b.Parts {
		p := &b.Parts[i]
		r := p.read(now)
		isStoring := p.Owner.bulk.storedAt > b.arrivedAt
		p.IsBehind = isStoring && (!g.fitsLocked(*p, b.Buffer, now) || r.delaysCallers())
		if p.IsBehind {
			w.latencies = append(w.latencies, r.Slowest)
		}
	}
	return w
}

// Leave records that a batch no longer awaits its quorum.
func (g *Gate) Leave() { g.update(func(time.Duration) { g.working-- }) }

// An Answer is what became of a Part.
type Answer struct {
	// Stored is set if the owner has the writes, and Overflowed if it has refused them because a queue was full.
	Stored, Overflowed bool
	Took               time.Duration
}

// Release records that a part is no longer under way.
func (g *Gate) Release(p Part, a Answer) {
	g.update(func(now time.Duration) {
		s := &p.Owner.bulk
		s.meter.Discharge(1, p.Cost)
		if a.Stored {
			g.own += float64(p.Cost) / float64(max(p.siblings, 1))
			s.meter.RecordStored(now, p.Cost, a.Took)
			s.storedAt = now
		}
		if a.Overflowed {
			s.meter.RecordOverflow(now)
		}
		if a.Stored && a.Took < maxHeldTime {
			s.stored += p.Cost
		}
		if s.ignored && now-s.reviewedAt >= reviewInterval {
			s.restartReview(now, !keepsHalfPace(s.sent, s.stored))
		}
	})
}

func (s *bulkState) restartReview(now time.Duration, ignored bool) {
	s.ignored = ignored
	s.sent = 0
	s.stored = 0
	s.reviewedAt = now
}

// update runs change under the lock, and then admits the batches that fit.
func (g *Gate) update(change func(now time.Duration)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.Now()
	elapsed := now - g.updatedAt
	g.updatedAt = now
	kept := math.Exp(-float64(elapsed) / float64(trafficTime))
	served := g.ServedCost()
	g.own *= kept
	// Bytes that arrived during a long pause are mostly old, so they decay too.
	g.foreign = kept * (g.foreign + float64(served-g.served))
	g.served = served
	g.held = nextHeldTime(g.held, elapsed, len(g.waiting) > 0 && g.working == 0, g.ownFractionLocked(0))
	change(now)
	g.admitWaitingLocked(now)
}

// ownFractionLocked estimates this coordinator's part of all bulk writes, assuming that unseen further bytes are foreign.
func (g *Gate) ownFractionLocked(unseen float64) float64 {
	return g.own / (g.own + g.foreign + unseen + 1)
}

// admitWaitingLocked admits each batch whose owners have space for it. A batch never overtakes one that waits for one of its
// owners, so large batches do not starve.
func (g *Gate) admitWaitingLocked(now time.Duration) {
	var awaited []*Owner
	for i := 0; i < min(len(g.waiting), maxOvertaken); {
		b := g.waiting[i]
		obstacles := g.findObstaclesLocked(b, awaited, now)
		if len(obstacles) > 0 {
			awaited = append(awaited, obstacles...)
			i++
			continue
		}
		g.waiting = slices.Delete(g.waiting, i, i+1)
		g.admitLocked(b, now)
	}
}

// findObstaclesLocked returns the owners for which b must wait, given those that earlier batches await. It begins to ignore
// an owner that hangs, or has held the quorums up for too long.
func (g *Gate) findObstaclesLocked(b *Batch, awaited []*Owner, now time.Duration) (obstacles []*Owner) {
	var delaying []*Owner
	for _, p := range b.Parts {
		if p.read(now).delaysCallers() {
			delaying = append(delaying, p.Owner)
		}
		switch {
		case slices.Contains(awaited, p.Owner):
			obstacles = append(obstacles, p.Owner)
		case p.Owner.bulk.ignored, g.fitsLocked(p, b.Buffer, now):
		case g.held == maxHeldTime && g.working == 0, b.isHung(p, now):
			p.Owner.bulk.restartReview(now, true)
		default:
			obstacles = append(obstacles, p.Owner)
		}
	}
	// Other callers need only a quorum, so a minority of the owners may have a longer queue.
	if 2*len(delaying) > len(b.Parts) && g.working > 0 {
		obstacles = append(obstacles, delaying...)
	}
	return obstacles
}

func (p Part) read(now time.Duration) Reading { return p.Owner.bulk.meter.Read(now, p.RoundTrip) }

func (p Part) progress(now time.Duration) progress {
	r := p.read(now)
	if r.Unanswered == 0 {
		return progress{slowest: r.Slowest}
	}
	return progress{silence: now - max(p.Owner.bulk.storedAt, p.Owner.bulk.busySince), slowest: r.Slowest}
}

// isHung reports whether the owner of p hangs. The held time cannot show that while other batches await the same owner for
// their level, because those count as working.
func (b *Batch) isHung(p Part, now time.Duration) bool {
	own := p.progress(now)
	if own.silence < maxHeldTime {
		return false
	}
	owners := make([]progress, len(b.Parts))
	for i := range b.Parts {
		owners[i] = b.Parts[i].progress(now)
	}
	return own.isHungAmong(owners)
}

// fitsLocked reports whether p fits into its owner's window.
func (g *Gate) fitsLocked(p Part, b Buffer, now time.Duration) bool {
	r := p.read(now)
	// Other coordinators may have begun just now, so the window grows only as answers show that they have not.
	ownFraction := g.ownFractionLocked(b.share())
	return r.Unanswered == 0 || float64(r.Unanswered+p.Cost) <= r.bulkWindow(b, ownFraction)
}

func (g *Gate) admitLocked(b *Batch, now time.Duration) {
	for _, p := range b.Parts {
		if p.read(now).Unanswered == 0 {
			p.Owner.bulk.busySince = now
		}
		p.Owner.bulk.meter.Charge(1, p.Cost)
		p.Owner.bulk.sent += p.Cost
	}
	g.working++
	close(b.entered)
}

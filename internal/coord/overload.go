package coord

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/flow"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// Overloaded owners would each refuse different writes, and spend their disks on writes that reach no quorum. Once a write has
// failed for that reason, its coordinator therefore refuses the excess before sending it.

const (
	// LockValuePrefix begins each value with which package lock holds a key. Renewals are recognized by it, so that those of
	// older clients are exempt from refusal too.
	LockValuePrefix = "lock "
	// overloadEndsAfter is how long after the last failed or refused write an overload ends.
	overloadEndsAfter = 3 * time.Second
	// maxReservationTime limits the reservation of a strong call, which after that probably waits for an Update's function.
	maxReservationTime = 250 * time.Millisecond
)

var errOwnerBehind = fmt.Errorf("%w: it cannot keep up with the writes, so this one was not sent", errs.Overloaded)

// overloadState tracks whether this node refuses excess writes.
type overloadState struct {
	// until is the uptime at which the overload ends, or 0 if there is none.
	until atomic.Int64
	// recordCost is the cost of the last record that was sent during an overload. It stands in for that of an Update or a
	// mutation, which is unknown until the key has been read.
	recordCost atomic.Int64
}

func (o *overloadState) beginOrProlong(now time.Duration) {
	o.until.Store(int64(now + overloadEndsAfter))
}

// uptime returns the time in the form that package flow takes.
func (c *Coordinator) uptime() time.Duration { return run.Since(c.started) }

// isOverloaded reports whether new writes must be checked. It reads no clock unless there was an overload.
func (c *Coordinator) isOverloaded() bool {
	until := c.overload.until.Load()
	if until != 0 && c.uptime() > time.Duration(until) {
		c.overload.until.CompareAndSwap(until, 0)
		return false
	}
	return until != 0
}

// walBuffer describes the WAL buffer of an owner, assuming that it has as much memory as this node.
func (c *Coordinator) walBuffer(v *cluster.View) flow.Buffer {
	b := flow.Buffer{Bytes: int64(c.store.WALBufferBytes()), Coordinators: len(v.Nodes)}
	for i := range v.Members {
		if v.Members[i].Weight == 0 {
			b.Standbys++
		}
	}
	return b
}

// admitWrite refuses w if too few owners can take it for its level. Once admitted, a write is never refused.
func (c *Coordinator) admitWrite(w *Write, deadline time.Time) error {
	if !c.isOverloaded() {
		w.admitted = true
		return nil
	}
	_, err := c.admitWriteDuringOverload(w, deadline)
	return err
}

// admitWriteDuringOverload is the slow path of admitWrite. It returns the key's owners, or nil if they are unknown.
func (c *Coordinator) admitWriteDuringOverload(w *Write, deadline time.Time) ([]cluster.Target, error) {
	isExempt := w.admitted || w.mayKeepOrReleaseLock()
	w.admitted = true
	v := c.cluster.View()
	if v == nil {
		return nil, nil
	}
	f := w.newQuorumFailure()
	targets, need, err := chooseTargets(v, v.Partition(unsafeKeyBytes(w.Key)), &f, make([]cluster.Target, 0, len(v.Holders(0))))
	if err != nil {
		// The write reports this error itself.
		return nil, nil
	}
	if isExempt {
		return targets, nil
	}
	now := c.uptime()
	timeLeft := deadline.Sub(c.started) - now
	cost := c.expectedCost(w)
	buffer := c.walBuffer(v)
	isBehind := func(t cluster.Target) bool {
		return !t.Health.Flow.Writes.CanTake(now, t.RoundTrip(), timeLeft, cost, buffer)
	}
	if err := c.refuseIfTooManyAreBehind(targets, need, f, isBehind); err != nil {
		c.overload.beginOrProlong(now)
		w.admitted = false
		return nil, err
	}
	return targets, nil
}

// refuseIfTooManyAreBehind returns the error for an unsent write if its level needs an owner that is behind.
func (c *Coordinator) refuseIfTooManyAreBehind(
	targets []cluster.Target, need replica.Need, f QuorumFailure, isBehind func(cluster.Target) bool,
) error {
	down := maskWhere(targets, func(t cluster.Target) bool { return t.Down && t.StandIn == nil })
	behind := maskWhere(targets, func(t cluster.Target) bool { return !t.Down && isBehind(t) })
	if behind == 0 || need.Possible(down|behind, len(targets)) {
		return nil
	}
	now := c.uptime()
	c.Counts.RefusedWrites.Add(1)
	f.Replicas = nil
	for i, t := range targets {
		if behind>>i&1 == 1 {
			t.Health.Flow.RecordRefusal(now)
			f.Replicas = append(f.Replicas, ReplicaError{Node: t.ID, Err: errOwnerBehind})
		}
	}
	return f.ErrorWithCause(errs.Partial)
}

// A reservation counts an admitted write as unanswered, until its first release. It is nil unless there is an overload.
type reservation func()

func (r reservation) release() {
	if r != nil {
		r()
	}
}

// admitAndReserveWrite is like admitWrite, but also counts the write at its owners. A write may wait for the clock, a prepare or
// a sync before it is sent, and any number of writes could be admitted meanwhile.
func (c *Coordinator) admitAndReserveWrite(w *Write, deadline time.Time) (reservation, error) {
	if !c.isOverloaded() {
		w.admitted = true
		return nil, nil
	}
	targets, err := c.admitWriteDuringOverload(w, deadline)
	if err != nil {
		return nil, err
	}
	cost := c.expectedCost(w)
	for _, t := range targets {
		t.Health.Flow.Writes.Charge(1, cost)
	}
	discharge := sync.OnceFunc(func() {
		for _, t := range targets {
			t.Health.Flow.Writes.Discharge(1, cost)
		}
	})
	if c.writePathOf(w) != ballotPath {
		return discharge, nil
	}
	lapse := time.AfterFunc(maxReservationTime, discharge)
	return func() {
		lapse.Stop()
		discharge()
	}, nil
}

func (w *Write) cost() int64 { return flow.Cost(len(w.Key), len(w.Value)) }

// expectedCost estimates the cost of the record that w will send.
func (c *Coordinator) expectedCost(w *Write) int64 {
	if w.Op == OpUpdate || w.Touch {
		return max(w.cost(), c.overload.recordCost.Load())
	}
	return w.cost()
}

// mayKeepOrReleaseLock reports whether w has the form of a lock's renewal or release. Refusing it would cost the holder its
// lock, or keep the next one waiting. Redis's lock libraries use scripts for both.
func (w *Write) mayKeepOrReleaseLock() bool {
	if w.Step != nil {
		return !w.Step.Simple
	}
	return w.IfUnchanged && (w.Op == OpDelete || (w.TTL > 0 && bytes.HasPrefix(w.Value, []byte(LockValuePrefix))))
}

// recordOwnerAnswer updates an owner's meter with its answer to writes that were charged at the uptime sent.
func recordOwnerAnswer(owner *cluster.Node, writes int, cost int64, sent, took time.Duration, err error) {
	m := &owner.Health.Flow.Writes
	m.Discharge(writes, cost)
	switch {
	case wasStored(err):
		m.RecordStored(sent+took, cost, took)
		m.LiftLimitIfCaughtUp(sent+took, took)
	case errors.Is(err, errs.Overloaded):
		m.RecordOverflow(sent + took)
	}
}

// wasStored reports whether an owner that answers a write with err has stored it.
func wasStored(err error) bool { return err == nil || err == errs.Superseded }

// detectOverload begins an overload if a write has missed its level because owners refused it or were late.
func (c *Coordinator) detectOverload(t *writeTally, targets []cluster.Target, deadline time.Time) {
	if t.wasSupersededOrPreempted() || t.stale {
		return
	}
	now := c.uptime()
	isPastDeadline := !run.Now().Before(deadline)
	for i, a := range t.answers {
		owner := targets[i]
		overloaded := errors.Is(a.Err, errs.Overloaded)
		if a.Err == errs.Timeout || (!a.Done && isPastDeadline) {
			overloaded = c.isTimeoutDueToOverload(owner.Node, now, run.Since(t.start))
			if overloaded {
				owner.Health.Flow.Writes.RecordTimeout(now, run.Since(t.start))
			}
		}
		if overloaded {
			c.overload.beginOrProlong(now)
		}
	}
}

// isTimeoutDueToOverload reports whether an owner that has made a write time out is overloaded, rather than hung or unreachable.
// Another member's late answers never arrive, because their requests expire. So this node's own delay counts for its neighbours.
func (c *Coordinator) isTimeoutDueToOverload(owner *cluster.Node, now, waited time.Duration) bool {
	if owner.Health.Flow.Writes.IsLate(now, waited, owner.RoundTrip()) {
		return true
	}
	return owner.Near && flow.IsNearTimeout(c.store.Throttle.RecentWALLatency(), waited)
}

// OverloadedOwners returns the members because of which this node has refused a write within the given time.
func (c *Coordinator) OverloadedOwners(within time.Duration) (owners []*cluster.Node) {
	now := c.uptime()
	v := c.cluster.View()
	for i := 0; v != nil && i < len(v.Nodes); i++ {
		if n := &v.Nodes[i]; n.Health.Flow.SinceRefusal(now) <= within {
			owners = append(owners, n)
		}
	}
	return owners
}

package coord

import (
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/cluster"
	"example.com/kvstore/replica"
)

// A quorumCall is a pooled request to several owners, embedded in readCall and writeCall. The coordinator and each
// outstanding answer hold a reference. Dropping the last reference returns the call to its pool, possibly long
// after the coordinator has left.
type quorumCall struct {
	coord   *Coordinator
	refs    atomic.Int32
	targets []cluster.Target
	head    []byte // reusable buffer for the encoded request
	// decided wakes the coordinator when it should stop waiting for answers. Its capacity is 1.
	decided chan struct{}

	mu       sync.Mutex // guards the fields below, and the fields of readCall and writeCall that say so
	waiting  bool       // the coordinator waits for answers
	deadline time.Time
	// ownerReconnected is set if the wait was cut short so that the call can retry with a reconnected owner.
	ownerReconnected bool
}

// endWaitIfOwnerIsBackLocked stops waiting for a quorum if a previously unreachable owner has reconnected. The
// call can then retry with that owner, rather than wait for others that may hang. It does nothing until the hedge
// delay has passed since the call's start.
func (c *quorumCall) endWaitIfOwnerIsBackLocked(answers []OwnerReplyOutcome, start, now time.Time) {
	for i, a := range answers {
		t := &c.targets[i]
		wasAway := (t.Down && a.Err == errs.Down) || a.Err == errs.Disconnected
		isBack := wasAway && t.StandIn == nil && !t.Local() && !t.OffLimits && t.Peer.Up()
		if isBack && now.Sub(start) > hedgeDelay(c.targets) {
			c.ownerReconnected = true
			c.endWaitLocked()
		}
	}
}

// endWaitLocked ends the coordinator's wait. It never blocks.
func (c *quorumCall) endWaitLocked() {
	if c.waiting {
		c.waiting = false
		c.coord.cluster.BeginSendBatch()
		c.decided <- struct{}{}
	}
}

// awaitDecisionAndLock waits until the call is decided or done is closed, and returns with mu held.
func (c *quorumCall) awaitDecisionAndLock(done <-chan struct{}) {
	defer c.coord.cluster.EndSendBatch()
	if done == nil {
		<-c.decided
		c.mu.Lock()
		return
	}
	select {
	case <-c.decided:
		c.mu.Lock()
	case <-done:
		c.mu.Lock()
		c.endWaitLocked()
		<-c.decided // drain the channel for the next use
	}
}

// watchdogInterval is how often calls are checked for expired deadlines and for reads that should be hedged. The
// extra 19 ns keep this timer from firing at the same instant as the transport's timer, which would make simulation
// tests nondeterministic.
const watchdogInterval = 25*time.Millisecond + 19*time.Nanosecond

// A deadlineWatchdog checks the deadlines of all calls in flight, so that they need no timers. The transport times out
// remote requests, but nothing else would notice a hung local disk.
type deadlineWatchdog struct {
	sweeper *run.Sweeper
	// writes and reads are buffers that runWatchdog reuses.
	writes []*writeCall
	reads  []*readCall
}

// runWatchdog checks each call once, and reports whether there were any. Calls that are not waiting count too,
// because a write may wait again to be throttled.
func (c *Coordinator) runWatchdog() (callsRemain bool) {
	s := &c.watchdog
	now := time.Now()
	s.writes = c.writes.AppendInUse(s.writes[:0])
	for _, w := range s.writes {
		w.mu.Lock()
		if now.After(w.deadline) {
			w.endWaitLocked()
		}
		if w.waiting && w.tally.Verdict() == replica.Pending {
			w.endWaitIfOwnerIsBackLocked(w.tally.answers, w.tally.start, now)
		}
		w.mu.Unlock()
	}
	c.noteWhetherDiskHoldsUpCalls(len(s.writes))
	s.reads = c.reads.AppendInUse(s.reads[:0])
	for _, r := range s.reads {
		r.timeOutOrHedgeIfDue(now)
	}
	return len(s.writes)+len(s.reads) > 0
}

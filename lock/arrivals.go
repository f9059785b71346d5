package lock

import (
	"context"
	"reflect"
	"sync"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
)

// maxConcurrentJoins limits how many callers of one KV may be joining a lock's queue at a time. Without it, all callers in
// a burst would write to the queue's key at once, and delay the write that hands the lock to the next waiter.
const maxConcurrentJoins = 32

// arrivals limits, for each lock, how many callers in this process may be joining its queue at a time.
var arrivals = struct {
	sync.Mutex
	gates map[queueJoinLimiterKey]*queueJoinLimiter
}{gates: map[queueJoinLimiterKey]*queueJoinLimiter{}}

type queueJoinLimiterKey struct {
	kv   any
	name string
}

// A queueJoinLimiter lets at most maxConcurrentJoins callers join one lock's queue at a time. The first caller bypasses the
// semaphore, so that an uncontended lock need not allocate one.
type queueJoinLimiter struct {
	key     queueJoinLimiterKey
	slots   run.Semaphore // nil until a second caller arrives
	callers int           // guarded by arrivals.Mutex
}

// A queueJoinPermit is one Acquire call's place at an queueJoinLimiter, which limits how many callers join a lock's queue at
// once.
type queueJoinPermit struct {
	limiter *queueJoinLimiter // nil once the caller has left the gate
	hasSlot bool
}

// acquirePermit waits until the caller may start joining the lock's queue. Callers are admitted in order of arrival, a
// limited number at a time. The caller must call releasePermit, even after an error.
func (a *queueJoinPermit) acquirePermit(ctx context.Context, kv kvstore.KV, name string) error {
	key := queueJoinLimiterKey{bridge.Observed(kv), name}
	if v := reflect.ValueOf(key.kv); v.Kind() != reflect.Pointer && !v.Comparable() {
		// Skip the limit on concurrent callers. It is tracked in a map keyed by KV, and this KV cannot be a map
		// key.
		return nil
	}
	arrivals.Lock()
	g := arrivals.gates[key]
	first := g == nil
	if first {
		g = &queueJoinLimiter{key: key}
		arrivals.gates[key] = g
	} else if g.slots == nil {
		g.slots = run.NewSemaphore(maxConcurrentJoins - 1)
	}
	g.callers++
	arrivals.Unlock()

	a.limiter = g
	if first {
		return nil
	}
	err := g.slots.LockWithDeadline(ctx, run.Forever)
	a.hasSlot = err == nil
	return err
}

// releasePermit frees the slot taken by acquirePermit, so that another caller can start joining the lock's queue. It may be
// called more than once.
func (a *queueJoinPermit) releasePermit() {
	g := a.limiter
	if g == nil {
		return
	}
	a.limiter = nil
	if a.hasSlot {
		g.slots.Unlock()
	}
	arrivals.Lock()
	defer arrivals.Unlock()
	g.callers--
	if g.callers == 0 {
		delete(arrivals.gates, g.key)
	}
}

package lock

import (
	"context"
	"reflect"
	"sync"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
)

// maxArriving limits how many callers of one KV may be joining a lock's queue at a time. Without it, all callers in
// a burst would write to the queue's key at once, and delay the write that hands the lock to the next waiter.
const maxArriving = 32

// arrivals limits, for each lock, how many callers in this process may be joining its queue at a time.
var arrivals = struct {
	sync.Mutex
	gates map[gateKey]*arrivalGate
}{gates: map[gateKey]*arrivalGate{}}

type gateKey struct {
	kv   any
	name string
}

// An arrivalGate lets at most maxArriving callers join one lock's queue at a time. The first caller bypasses the
// semaphore, so that an uncontended lock need not allocate one.
type arrivalGate struct {
	key     gateKey
	slots   run.Semaphore // nil until a second caller arrives
	callers int           // guarded by arrivals.Mutex
}

// A gateClaim is one Acquire call's place at an arrivalGate, which limits how many callers join a lock's queue at
// once.
type gateClaim struct {
	gate    *arrivalGate // nil once the caller has left the gate
	hasSlot bool
}

// enterGate waits until the caller may start joining the lock's queue. Callers are admitted in order of arrival, a
// limited number at a time. The caller must call leaveGate, even after an error.
func (a *gateClaim) enterGate(ctx context.Context, kv kvstore.KV, name string) error {
	key := gateKey{bridge.Observed(kv), name}
	if v := reflect.ValueOf(key.kv); v.Kind() != reflect.Pointer && !v.Comparable() {
		// Skip the limit on concurrent callers. It is tracked in a map keyed by KV, and this KV cannot be a map
		// key.
		return nil
	}
	arrivals.Lock()
	g := arrivals.gates[key]
	first := g == nil
	if first {
		g = &arrivalGate{key: key}
		arrivals.gates[key] = g
	} else if g.slots == nil {
		g.slots = run.NewSemaphore(maxArriving - 1)
	}
	g.callers++
	arrivals.Unlock()

	a.gate = g
	if first {
		return nil
	}
	err := g.slots.LockWithDeadline(ctx, run.Forever)
	a.hasSlot = err == nil
	return err
}

// leaveGate frees the slot taken by enterGate, so that another caller can start joining the lock's queue. It may be
// called more than once.
func (a *gateClaim) leaveGate() {
	g := a.gate
	if g == nil {
		return
	}
	a.gate = nil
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

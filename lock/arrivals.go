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

// An arrivalGate enforces maxArriving for one lock. The caller that creates the gate passes without a slot, so that
// an uncontended lock needs no semaphore.
type arrivalGate struct {
	key     gateKey
	slots   run.Semaphore // created by the second caller
	callers int           // guarded by arrivals
}

// An arrival tracks one call of Acquire while it waits at an arrivalGate or counts towards its limit.
type arrival struct {
	gate    *arrivalGate // nil after leaveGate
	hasSlot bool
}

// enterGate waits until the gate admits the caller, in order of arrival. The caller must call leaveGate, even after
// an error.
func (a *arrival) enterGate(ctx context.Context, kv kvstore.KV, name string) error {
	key := gateKey{bridge.Observed(kv), name}
	if !reflect.ValueOf(key.kv).Comparable() {
		// A KV that is not comparable cannot be a map key, so its callers are not limited.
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

// leaveGate lets the next caller through the gate. It may be called more than once.
func (a *arrival) leaveGate() {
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

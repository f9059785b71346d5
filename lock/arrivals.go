package lock

import (
	"context"
	"reflect"
	"sync"

	"example.com/kvstore"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/bridge"
)

// maxArriving limits how many callers of one KV look for a place in the queue of one lock at a time. In a burst all
// callers would otherwise see room in the front queue, and the holder's write to it would wait behind all of theirs.
const maxArriving = 32

// arrivals has an entry for each lock at which callers in this process are arriving.
var arrivals = struct {
	sync.Mutex
	gates map[gateKey]*gate
}{gates: map[gateKey]*gate{}}

type gateKey struct {
	kv   any
	name string
}

type gate struct {
	slots   run.Semaphore
	callers int // how many hold or await a slot; guarded by arrivals
}

// beginArrival waits, in the order of the calls, until the caller may look for a place. The caller must call end
// when it has one, and may do so more than once.
func beginArrival(ctx context.Context, kv kvstore.KV, name string) (end func(), err error) {
	key := gateKey{bridge.Observed(kv), name}
	if !reflect.ValueOf(key.kv).Comparable() {
		return func() {}, nil
	}
	arrivals.Lock()
	g := arrivals.gates[key]
	if g == nil {
		g = &gate{slots: run.NewSemaphore(maxArriving)}
		arrivals.gates[key] = g
	}
	g.callers++
	arrivals.Unlock()

	unregister := func() {
		arrivals.Lock()
		defer arrivals.Unlock()
		g.callers--
		if g.callers == 0 {
			delete(arrivals.gates, key)
		}
	}
	if err := g.slots.LockBefore(ctx, run.Forever); err != nil {
		unregister()
		return nil, err
	}
	return sync.OnceFunc(func() {
		g.slots.Unlock()
		unregister()
	}), nil
}

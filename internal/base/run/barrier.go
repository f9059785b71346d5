package run

import (
	"runtime"
	"sync/atomic"
)

// A Barrier lets a state change wait for all operations that may have seen the old state, like an RCU grace period.
// A goroutine must not block between Enter and Leave.
//
// For example, a writer calls Enter before it checks that its write is allowed, and Leave once the write-ahead log
// has the record. Code that forbids such writes then calls Drain to wait for writers that have already passed the
// check.
type Barrier struct {
	generation atomic.Uint64
	// inside counts the active operations in two alternating counters. Drain directs new operations to the other
	// counter, and waits for the previous counter to reach zero.
	inside [2]atomic.Int64
}

// Enter registers an operation and returns the generation to pass to Leave.
func (p *Barrier) Enter() (generation uint64) {
	for {
		generation = p.generation.Load()
		p.inside[generation&1].Add(1)
		if p.generation.Load() == generation {
			return generation
		}
		p.Leave(generation)
	}
}

// Leave unregisters an operation. generation must be the result of its Enter.
func (p *Barrier) Leave(generation uint64) { p.inside[generation&1].Add(-1) }

// Drain waits until all operations that entered before the call have left. Calls to Drain must not overlap.
func (p *Barrier) Drain() {
	generation := p.generation.Add(1) - 1
	for p.inside[generation&1].Load() > 0 {
		// Operations inside the barrier never block, so this spin is short.
		runtime.Gosched()
	}
}

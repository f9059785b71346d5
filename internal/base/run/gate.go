package run

import "sync/atomic"

// A ShutdownGate counts active calls so that shutdown can wait for them. Unlike with a sync.WaitGroup, a call may safely
// try to enter during that wait, and is refused.
type ShutdownGate struct {
	// state holds the number of active calls shifted left by one. Its low bit is set once the gate is shut.
	state     atomic.Int64
	signalled atomic.Bool
	// Drained is closed once the gate is shut and all calls have left.
	Drained chan struct{}
}

// NewShutdownGate returns an open gate.
func NewShutdownGate() *ShutdownGate { return &ShutdownGate{Drained: make(chan struct{})} }

// TryEnter registers a call, or returns false if the gate is shut. After a successful TryEnter, the caller must call
// Leave.
func (g *ShutdownGate) TryEnter() bool {
	if g.state.Add(2)&1 == 1 {
		g.Leave()
		return false
	}
	return true
}

// Leave unregisters a call that TryEnter has admitted.
func (g *ShutdownGate) Leave() {
	if g.state.Add(-2) == 1 {
		g.signalDrained()
	}
}

// ActiveCalls returns the number of active calls.
func (g *ShutdownGate) ActiveCalls() int64 { return g.state.Load() >> 1 }

// RefuseNewCalls makes the gate refuse new calls, and reports whether it was still open. Drained is closed when the last
// active call leaves.
func (g *ShutdownGate) RefuseNewCalls() (wasOpen bool) {
	before := g.state.Or(1)
	if before == 0 {
		g.signalDrained()
	}
	return before&1 == 0
}

// signalDrained closes the channel Drained, unless it is closed already. It may run more than once, because each
// TryEnter on a shut gate briefly raises the count of calls and drops it to zero again.
func (g *ShutdownGate) signalDrained() {
	if g.signalled.CompareAndSwap(false, true) {
		close(g.Drained)
	}
}

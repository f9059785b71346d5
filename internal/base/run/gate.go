package run

import "sync/atomic"

// A Gate counts the calls inside and lets Close wait for them. Unlike a
// sync.WaitGroup it may be entered while somebody waits: then it refuses.
type Gate struct {
	state     atomic.Int64 // calls inside << 1 | shut
	signalled atomic.Bool
	Drained   chan struct{} // closed when shut and empty
}

// NewGate returns an open gate.
func NewGate() *Gate { return &Gate{Drained: make(chan struct{})} }

// Enter reports whether the gate is open; if so, Leave must follow.
func (g *Gate) Enter() bool {
	if g.state.Add(2)&1 == 1 {
		g.Leave()
		return false
	}
	return true
}

// Leave ends what Enter began.
func (g *Gate) Leave() {
	if g.state.Add(-2) == 1 {
		g.signalDrained()
	}
}

// Inside is the number of calls inside.
func (g *Gate) Inside() int64 { return g.state.Load() >> 1 }

// Shut closes the gate and reports whether this call did. Drained is closed
// when the last call inside has left.
func (g *Gate) Shut() bool {
	for {
		s := g.state.Load()
		if s&1 == 1 {
			return false
		}
		if g.state.CompareAndSwap(s, s|1) {
			if s == 0 {
				g.signalDrained()
			}
			return true
		}
	}
}

// signalDrained closes Drained, once: a refused Enter can bring the count back to zero
// again later.
func (g *Gate) signalDrained() {
	if g.signalled.CompareAndSwap(false, true) {
		close(g.Drained)
	}
}

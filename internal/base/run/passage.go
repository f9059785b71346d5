package run

import (
	"runtime"
	"sync/atomic"
)

// A Passage is for decisions that must be carried out before what they rest on changes.
// Writers, say, call Enter before they look at a promise, and Leave when the log has the record;
// who makes a new promise calls Drain, which waits for all who saw the old one. Nobody may block
// between Enter and Leave.
type Passage struct {
	turn   atomic.Uint64
	inside [2]atomic.Int64 // of even and odd turns
}

// Enter begins a passage; Leave ends it.
func (p *Passage) Enter() (turn uint64) {
	for {
		turn = p.turn.Load()
		p.inside[turn&1].Add(1)
		if p.turn.Load() == turn {
			return turn
		}
		p.Leave(turn)
	}
}

// Leave is told what Enter gave.
func (p *Passage) Leave(turn uint64) { p.inside[turn&1].Add(-1) }

// Drain returns when everybody who entered before it was called has left. Calls take
// turns.
func (p *Passage) Drain() {
	turn := p.turn.Add(1) - 1
	for p.inside[turn&1].Load() > 0 {
		runtime.Gosched() // they do not block, so it is soon
	}
}

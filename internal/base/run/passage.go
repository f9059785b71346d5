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
	generation atomic.Uint64
	inside     [2]atomic.Int64 // of even and odd turns
}

// Enter begins a passage; Leave ends it.
func (p *Passage) Enter() (generation uint64) {
	for {
		generation = p.generation.Load()
		p.inside[generation&1].Add(1)
		if p.generation.Load() == generation {
			return generation
		}
		p.Leave(generation)
	}
}

// Leave is told what Enter gave.
func (p *Passage) Leave(generation uint64) { p.inside[generation&1].Add(-1) }

// Drain returns when everybody who entered before it was called has left. Calls take
// turns.
func (p *Passage) Drain() {
	generation := p.generation.Add(1) - 1
	for p.inside[generation&1].Load() > 0 {
		runtime.Gosched() // they do not block, so it is soon
	}
}

package transport

import (
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/run"
)

// A writeCoalescer keeps messages back while more are about to be sent, so that they leave in one
// write. It waits only for goroutines that can run, never for a timer.
//
// Yielding the processor does not do that: an idle one picks the writer up at once.
type writeCoalescer struct {
	// holdCredit is how many more reads and writes rely on Hold being called. Without it they yield,
	// as the next best.
	holdCredit atomic.Int32
	holds      atomic.Int32
	mu         struct {
		sync.Mutex                // after out.mu
		writers    []*frameWriter // that keep frames back
	}
	releases atomic.Uint32 // since frames were last let go
	yielder  run.Courtesy  // for all yields of the connections
}

// On many cores there may always be some hold. Frames wait for at most maxCoalesceReleases of them,
// and not at all once they have maxCoalesceBytes.
const maxCoalesceReleases, maxCoalesceBytes = 64, 32 << 10

// maxHoldCredit is what a Hold sets trust to.
const maxHoldCredit = 16

// Hold says that a goroutine is being woken which is likely to send, such as a caller whose
// reply has come. Messages wait for it, so that they share a write. That goroutine must call
// Release as soon as it runs. Both may be called on a nil Mux.
func (m *Mux) Hold() {
	if m != nil && m.coalescer != nil {
		if m.coalescer.holdCredit.Load() < maxHoldCredit {
			m.coalescer.holdCredit.Store(maxHoldCredit)
		}
		m.coalescer.holds.Add(1)
	}
}

// Release ends one Hold.
func (m *Mux) Release() {
	if m != nil && m.coalescer != nil {
		m.coalescer.release()
	}
}

// useHoldCredit reports whether the gather has lately been told of senders that are about to run. If it has no hold
// then, none is. The trust wears off, in case they stop telling.
func (wc *writeCoalescer) useHoldCredit() bool {
	return wc.holdCredit.Load() > 0 && wc.holdCredit.Add(-1) >= 0
}

// yieldToSenders lets senders run that the gather is not told of.
func (wc *writeCoalescer) yieldToSenders() {
	if !wc.useHoldCredit() {
		wc.yielder.Yield()
	}
}

func (wc *writeCoalescer) release() {
	if wc.holds.Add(-1) > 0 && wc.releases.Add(1) < maxCoalesceReleases {
		return
	}
	wc.releases.Store(0)
	var buf [8]*frameWriter
	wc.mu.Lock()
	writers := append(buf[:0], wc.mu.writers...)
	clear(wc.mu.writers)
	wc.mu.writers = wc.mu.writers[:0]
	wc.mu.Unlock()
	for _, o := range writers {
		o.resume()
	}
}

// deferIfHeld reports whether there is a hold. If so, a release will call o.resume.
func (wc *writeCoalescer) deferIfHeld(o *frameWriter) bool {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	if wc.holds.Load() == 0 {
		return false
	}
	wc.mu.writers = append(wc.mu.writers, o)
	return true
}

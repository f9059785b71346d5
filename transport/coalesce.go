package transport

import (
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/run"
)

// A writeCoalescer delays writes while other goroutines are about to send, so that their messages share one system
// call. It waits only for runnable goroutines, never for a timer.
//
// Yielding the processor is not enough for this, because an idle processor resumes the writer immediately.
type writeCoalescer struct {
	// holdCredit is the number of further reads and writes that may assume that senders are announced by Mux.Hold.
	// Once it runs out, they fall back to yielding the processor.
	holdCredit atomic.Int32
	// holds is the number of Mux.Hold calls that have not been released.
	holds atomic.Int32
	mu    struct {
		sync.Mutex // acquired after frameWriter.mu
		// writers lists the connections whose writes are being delayed.
		writers []*frameWriter
	}
	// releases counts the calls of release since the delayed writes were last resumed.
	releases atomic.Uint32
	// yielder is shared by all connections of the endpoint for yielding the processor.
	yielder run.Courtesy
}

// On a machine with many cores, some Mux.Hold may always be outstanding. A write is therefore delayed for at most
// maxCoalesceReleases releases, and only until maxCoalesceBytes are queued.
const (
	maxCoalesceReleases = 64
	maxCoalesceBytes    = 32 << 10
)

// maxHoldCredit is the number of reads and writes after a Mux.Hold that skip yielding the processor.
const maxHoldCredit = 16

// Hold announces that a goroutine that is likely to send is being woken, such as a caller whose reply has arrived.
// Outgoing messages are delayed so that they can share a write with its message. The goroutine must call Release as
// soon as it runs. Hold and Release may be called on a nil Mux.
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
		m.coalescer.releaseHold()
	}
}

// useHoldCredit reports whether Mux.Hold was called recently. If so, the absence of holds means that no sender is
// about to run. Each call uses up one credit, in case the application stops calling Hold.
func (wc *writeCoalescer) useHoldCredit() bool {
	return wc.holdCredit.Load() > 0 && wc.holdCredit.Add(-1) >= 0
}

// yieldToSenders yields the processor so that other senders can run, unless senders are being announced by
// Mux.Hold.
func (wc *writeCoalescer) yieldToSenders() {
	if !wc.useHoldCredit() {
		wc.yielder.Yield()
	}
}

func (wc *writeCoalescer) releaseHold() {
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
		o.resumeDelayedWrite()
	}
}

// delayWriteIfHeld reports whether a Mux.Hold is outstanding. If so, a later release calls o.resume.
func (wc *writeCoalescer) delayWriteIfHeld(o *frameWriter) bool {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	if wc.holds.Load() == 0 {
		return false
	}
	wc.mu.writers = append(wc.mu.writers, o)
	return true
}

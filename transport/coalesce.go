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
	// Connections batch messages with the help of Mux.Hold if the application calls it, and otherwise by yielding
	// the processor. holdCredit is positive while Hold is in use: each Hold refills it, and reads and writes count
	// it down.
	holdCredit atomic.Int32
	// holds is the number of Mux.Hold calls that have not been released.
	holds atomic.Int32
	mu    struct {
		sync.Mutex // acquired after frameWriter.mu
		// writers lists the connections whose writes are being delayed.
		writers []*frameWriter
	}
	// releases counts the calls of releaseHold since the delayed writes were last resumed.
	releases atomic.Uint32
	// yielder yields the processor to other goroutines. All connections of the endpoint share it.
	yielder run.AdaptiveYielder
}

// These constants limit how long a write is delayed for batching: for maxCoalesceReleases calls of Mux.Release, or
// until maxCoalesceBytes are queued. Without them a write could wait forever on a machine with many cores, where
// some Mux.Hold is always outstanding.
const (
	maxCoalesceReleases = 64
	maxCoalesceBytes    = 32 << 10
)

// maxHoldCredit is how many reads and writes may pass without a Mux.Hold before connections fall back to batching
// messages by yielding the processor.
const maxHoldCredit = 16

// Hold delays outgoing messages until the matching Release. Call it just before waking a goroutine that is likely
// to send, such as a caller whose reply has arrived, so that its next message shares a system call with the delayed
// messages. The woken goroutine must call Release as soon as it runs. Hold and Release may be called on a nil Mux.
func (m *Mux) Hold() {
	if m != nil && m.coalescer != nil {
		if m.coalescer.holdCredit.Load() < maxHoldCredit {
			m.coalescer.holdCredit.Store(maxHoldCredit)
		}
		m.coalescer.holds.Add(1)
	}
}

// Release undoes one call of Hold. Delayed messages are written once no Hold is outstanding.
func (m *Mux) Release() {
	if m != nil && m.coalescer != nil {
		m.coalescer.releaseHold()
	}
}

// useHoldCredit reports whether Mux.Hold was called recently, in which case the caller need not yield the processor
// to batch messages. Each call decrements holdCredit, so the result turns false if the application stops calling
// Hold.
func (wc *writeCoalescer) useHoldCredit() bool {
	return wc.holdCredit.Load() > 0 && wc.holdCredit.Add(-1) >= 0
}

// yieldToSenders yields the processor, so that other goroutines can add their messages to the next write. It does
// nothing if Mux.Hold, which batches messages without yielding, was called recently.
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

// delayWriteIfHeld reports whether a Mux.Hold is outstanding. If so, it registers o, and releaseHold later restarts
// o's write.
func (wc *writeCoalescer) delayWriteIfHeld(o *frameWriter) bool {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	if wc.holds.Load() == 0 {
		return false
	}
	wc.mu.writers = append(wc.mu.writers, o)
	return true
}

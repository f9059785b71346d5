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
	// holdCredit is positive if Mux.Hold was called recently. Each Hold sets it to maxHoldCredit, and socket reads
	// and writes count it down. At zero, connections stop relying on Hold to batch their messages, and yield the
	// processor instead.
	holdCredit atomic.Int32
	// holds is the number of Mux.Hold calls that have not been released.
	holds atomic.Int32
	mu    struct {
		sync.Mutex // acquired after frameWriter.mu
		// writers lists the connections whose writes are being delayed.
		writers []*frameWriter
	}
	// releases counts the calls of Mux.Release since the last flush of delayed writes. Reaching maxCoalesceReleases
	// forces a flush.
	releases atomic.Uint32
	// yielder yields the processor to other goroutines. All connections of the endpoint share it.
	yielder run.AdaptiveYielder
}

// These constants limit how long a socket write is delayed for batching. Without them the write could wait forever
// on a machine with many cores, where some Mux.Hold is always outstanding.
const (
	// maxCoalesceReleases is the number of Mux.Release calls after which all delayed socket writes start.
	maxCoalesceReleases = 64
	// maxCoalesceBytes is the number of queued bytes at which a connection stops delaying its socket write.
	maxCoalesceBytes = 32 << 10
)

// maxHoldCredit limits how long connections rely on Mux.Hold to batch messages. After this many socket reads and
// writes without a Hold, they batch by yielding the processor instead.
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
		m.coalescer.releaseHoldAndMaybeFlush()
	}
}

// useHoldCredit reports whether Mux.Hold was called recently, which shows that the application batches its own
// messages. Each call uses up one unit of holdCredit, so the result turns false unless Hold is called again.
func (wc *writeCoalescer) useHoldCredit() (holdWasRecent bool) {
	return wc.holdCredit.Load() > 0 && wc.holdCredit.Add(-1) >= 0
}

// yieldToSenders yields the processor, so that other goroutines can add their messages to the next write. It does
// nothing if Mux.Hold, which batches messages without yielding, was called recently.
func (wc *writeCoalescer) yieldToSenders() {
	if !wc.useHoldCredit() {
		wc.yielder.Yield()
	}
}

func (wc *writeCoalescer) releaseHoldAndMaybeFlush() {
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

// tryDelayWrite reports whether Mux.Hold is currently delaying writes. If so, it adds o to the writers that are
// resumed when the delay ends.
func (wc *writeCoalescer) tryDelayWrite(o *frameWriter) (delayed bool) {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	if wc.holds.Load() == 0 {
		return false
	}
	wc.mu.writers = append(wc.mu.writers, o)
	return true
}

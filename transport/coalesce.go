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
	// batchingCredit is positive if the application has recently called Mux.Hold to batch messages. Each Hold resets it
	// to maxBatchingCredit, and socket reads and writes decrement it. At zero, connections batch messages by yielding
	// the processor instead.
	batchingCredit atomic.Int32
	// holds is the number of Mux.Hold calls that have not been released.
	holds atomic.Int32
	mu    struct {
		sync.Mutex // acquired after frameWriter.mu
		// writers lists the connections whose writes are being delayed.
		writers []*frameWriter
	}
	// releases counts the calls of Mux.Release since delayed writes last went out. It is used to bound their delay.
	releases atomic.Uint32
	// yielder yields the processor to other goroutines. All connections of the endpoint share it.
	yielder run.AdaptiveYielder
}

// A write that Mux.Hold has delayed for batching goes out at the latest after maxCoalesceReleases calls of
// Mux.Release, or once maxCoalesceBytes are queued. Otherwise it could wait forever on a machine with many cores,
// where Holds overlap continuously.
const (
	maxCoalesceReleases = 64
	maxCoalesceBytes    = 32 << 10
)

// After maxBatchingCredit socket reads and writes without a call of Mux.Hold, connections assume that the application
// has stopped using Hold to batch messages. They then yield the processor before writing instead.
const maxBatchingCredit = 16

// Hold delays outgoing messages until the matching Release. Call it just before waking a goroutine that is likely
// to send, such as a caller whose reply has arrived, so that its next message shares a system call with the delayed
// messages. The woken goroutine must call Release as soon as it runs. Hold and Release may be called on a nil Mux.
func (m *Mux) Hold() {
	if m != nil && m.coalescer != nil {
		if m.coalescer.batchingCredit.Load() < maxBatchingCredit {
			m.coalescer.batchingCredit.Store(maxBatchingCredit)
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

// consumeBatchingCredit reports whether the application has recently called Mux.Hold to batch messages. It also decrements
// batchingCredit, so that the result turns false once the application stops calling Hold.
func (wc *writeCoalescer) consumeBatchingCredit() (hadCredit bool) {
	return wc.batchingCredit.Load() > 0 && wc.batchingCredit.Add(-1) >= 0
}

// yieldToSenders yields the processor, so that other goroutines can add their messages to the next write. It does
// nothing if Mux.Hold, which batches messages without yielding, was called recently.
func (wc *writeCoalescer) yieldToSenders() {
	if !wc.consumeBatchingCredit() {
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

// delayWriteIfHeld reports whether Mux.Hold is currently delaying writes. If so, it adds o to the writers that are
// resumed when the delay ends.
func (wc *writeCoalescer) delayWriteIfHeld(o *frameWriter) (delayed bool) {
	wc.mu.Lock()
	defer wc.mu.Unlock()
	if wc.holds.Load() == 0 {
		return false
	}
	wc.mu.writers = append(wc.mu.writers, o)
	return true
}

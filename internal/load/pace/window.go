package pace

import "time"

const (
	// MaxWindow is the maximum number of messages that one transfer has in flight.
	MaxWindow = 32
	// minQueuedLatency is the latency above which a reply may indicate congestion. An idle link to a distant node
	// can be this slow. To count as congestion, the latency must also exceed 1.5 times the lowest latency seen.
	minQueuedLatency = 200 * time.Millisecond
	// maxCPUWait is the additional latency that is tolerated when no CPU is idle. It is large because a reply
	// passes through a dozen goroutines, and each may have to wait for several 10 ms time slices of other
	// goroutines.
	maxCPUWait = 400 * time.Millisecond
)

// An InFlightWindow controls how many messages a transfer keeps in flight. That number doubles in each round trip,
// until the transfer no longer has to wait for replies. It shrinks when messages queue on a slow link.
type InFlightWindow struct {
	minSize float64
	size    float64
	// minLatency is the lowest latency of any reply, or 0 before the first reply.
	minLatency time.Duration
}

// NewInFlightWindow returns a window whose initial and minimum size is minSize.
func NewInFlightWindow(minSize int) InFlightWindow {
	return InFlightWindow{minSize: float64(minSize), size: float64(minSize)}
}

// Size returns the number of messages that may currently be in flight.
func (w *InFlightWindow) Size() (maxMessages int) { return int(w.size) }

// AdjustAfterReply adjusts the window after a reply. processingTime is the time that the transfer spends on the reply,
// including pauses. By Little's law, it is useless to have more messages in flight than can be processed in one
// round trip.
//
// High latency normally shrinks the window. If cpuSaturated is set, more latency is tolerated: messages wait for
// the CPU concurrently, so sending fewer would not shorten their wait.
func (w *InFlightWindow) AdjustAfterReply(latency, processingTime time.Duration, cpuSaturated bool) {
	if w.minLatency == 0 || latency < w.minLatency {
		w.minLatency = max(latency, 1)
	}
	roundTrip := w.minLatency
	queuedThreshold := max(w.minLatency*3/2, minQueuedLatency)
	if cpuSaturated {
		roundTrip = min(latency, roundTrip+maxCPUWait)
		queuedThreshold += maxCPUWait
	}
	step := 1.0
	if latency > queuedThreshold {
		step = -0.5
	}
	useful := w.minSize + float64(roundTrip)/float64(max(processingTime, 1))
	w.size = max(w.minSize, min(w.size+step, useful, MaxWindow))
}

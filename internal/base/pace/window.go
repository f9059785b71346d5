package pace

import "time"

const (
	// MaxWindow bounds the messages of one transfer that are on their way.
	MaxWindow = 32
	// An answer counts as queued if it took half as long again as the quickest one, and more than
	// minQueuedLatency. Below that, the difference may be one between near and far sources.
	minQueuedLatency = 200 * time.Millisecond
	// maxCPUWait is how long an answer may wait for cores, if none is idle. It passes a dozen goroutines, and each
	// of them waits 10 ms for every one that computes ahead of it.
	maxCPUWait = 400 * time.Millisecond
)

// A Window is the number of messages that a transfer keeps on their way. It doubles in each round trip
// until the round trip no longer holds the transfer up, and shrinks when messages queue on a thin link.
type Window struct {
	minSize    float64
	size       float64
	minLatency time.Duration // of all answers; 0 before the first
}

// NewWindow returns a window that begins with least messages, and never has fewer.
func NewWindow(minSize int) Window { return Window{minSize: float64(minSize), size: float64(minSize)} }

// Size is how many messages may be on their way now.
func (w *Window) Size() int { return int(w.size) }

// NoteReply notes that an answer took so long to come, and that the transfer spends so much time on it,
// in work and in pauses. By Little's law, more messages than fit into a round trip would only wait.
//
// Messages that wait for a core do so side by side, unlike those on a thin link. So on a crowded node that
// wait counts as part of the round trip.
func (w *Window) NoteReply(latency, processingTime time.Duration, cpuSaturated bool) {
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

package pace

import "time"

const (
	// MaxWindow bounds the messages of one transfer that are on their way.
	MaxWindow = 32
	// An answer counts as queued if it took half as long again as the quickest one, and more than
	// queuedAfter. Below that, the difference may be one between near and far sources.
	queuedAfter = 200 * time.Millisecond
	// crowdedWait is how long an answer may wait for cores, if none is idle. It passes a dozen goroutines, and each
	// of them waits 10 ms for every one that computes ahead of it.
	crowdedWait = 400 * time.Millisecond
)

// A Window is the number of messages that a transfer keeps on their way. It doubles in each round trip
// until the round trip no longer holds the transfer up, and shrinks when messages queue on a thin link.
type Window struct {
	least    float64
	size     float64
	quickest time.Duration // of all answers; 0 before the first
}

// NewWindow returns a window that begins with least messages, and never has fewer.
func NewWindow(least int) Window { return Window{least: float64(least), size: float64(least)} }

// Size is how many messages may be on their way now.
func (w *Window) Size() int { return int(w.size) }

// Answered notes that an answer took so long to come, and that the transfer spends so much time on it,
// in work and in pauses. By Little's law, more messages than fit into a round trip would only wait.
//
// Messages that wait for a core do so side by side, unlike those on a thin link. So on a crowded node that
// wait counts as part of the round trip.
func (w *Window) Answered(took, spent time.Duration, crowded bool) {
	if w.quickest == 0 || took < w.quickest {
		w.quickest = max(took, 1)
	}
	roundTrip := w.quickest
	queued := max(w.quickest*3/2, queuedAfter)
	if crowded {
		roundTrip = min(took, roundTrip+crowdedWait)
		queued += crowdedWait
	}
	step := 1.0
	if took > queued {
		step = -0.5
	}
	useful := w.least + float64(roundTrip)/float64(max(spent, 1))
	w.size = max(w.least, min(w.size+step, useful, MaxWindow))
}

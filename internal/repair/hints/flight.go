package hints

import "example.com/kvstore/internal/base/pace"

// windowBytes bounds the hints that are on their way to one owner, but for the last message.
const windowBytes = 4 << 20

// A flight is the messages that are on their way to one owner. They come from one walk over the hints, so no
// hint is in two of them: the next walk begins when all are answered.
type flight struct {
	window   pace.Window
	messages int
	bytes    int
	marks    bool // one of them has marks
	failed   bool // one has failed; the pause begins when the rest are answered
	// unreached are the owners to which this one has failed to pass hints on, in this walk.
	unreached []uint64
}

func (h *Hints) flightTo(owner uint64) *flight {
	if h.flights[owner] == nil {
		h.flights[owner] = &flight{window: pace.NewWindow(1)}
	}
	return h.flights[owner]
}

// hasRoom reports whether another message may be sent before the next answer.
func (f *flight) hasRoom() bool {
	return f.messages == 0 || !f.failed && f.messages < f.window.Size() && f.bytes < windowBytes
}

func (f *flight) add(d *delivery) {
	f.messages, f.bytes, f.marks = f.messages+1, f.bytes+d.bytes, f.marks || len(d.hints) == 0
}

func (f *flight) remove(d *delivery) {
	f.messages, f.bytes, f.marks = f.messages-1, f.bytes-d.bytes, f.marks && len(d.hints) > 0
}

package move

import (
	"cmp"
	"time"
)

// An allowance bounds the bytes of the pages that are on their way, once a page has timed out. Pages share a thin
// link, so none of a window may arrive in time although each alone would. The zero value bounds nothing.
//
// A time-out halves it, which narrows the window down to one page, and then shrinks that page. Pages that
// come quickly raise it again.
type allowance struct{ bytes uint64 }

// quickShare is the part of a request's time, as a divisor, within which a page counts as quick. Twice the
// bytes would then still come in time.
const quickShare = 4

// limit narrows a window of pages of a size.
func (a allowance) limit(window int, size uint64) (int, uint64) {
	if a.bytes == 0 {
		return window, size
	}
	size = min(size, a.bytes)
	return min(window, int(a.bytes/max(size, 1))), size
}

// timedOut notes that a page has timed out which was asked for in a window of so many bytes. The other
// pages of that window then change nothing more.
func (a *allowance) timedOut(window uint64) {
	half := max(window/2, leastFull)
	a.bytes = min(cmp.Or(a.bytes, half), half)
}

// answered notes that a page of so many bytes took so long, of the time that a request has.
func (a *allowance) answered(bytes int, took, most time.Duration) {
	if a.bytes == 0 || took > most/quickShare {
		return
	}
	a.bytes += uint64(max(bytes, leastFull))
	if a.bytes >= windowBytes {
		a.bytes = 0
	}
}

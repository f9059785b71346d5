package replica

import (
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// MaxOwners is the maximum number of owners for one request. Sets of owners must fit in a 64-bit mask.
const MaxOwners = ring.MaxOwners

// A Verdict is the outcome of a quorum read or write, given the answers so far.
type Verdict uint8

const (
	// Pending means that more answers are needed.
	Pending Verdict = iota
	// Done means that the consistency level is met.
	Done
	// Restamp means that an owner has a newer write of the key. The coordinator must retry with a timestamp above
	// Write.Newer before it acknowledges. Otherwise a write that was acknowledged earlier would hide this write.
	Restamp
	// Impossible means that too few owners remain to meet the consistency level.
	Impossible
)

// A Write is the quorum state of one write with one dot in one epoch. The caller passes it each owner's answer
// once. It does no I/O.
//
// Invariant: acked and failed are disjoint, so acked + failed + outstanding is
// the number of owners.
type Write struct {
	need          Need
	owners        int
	acked, failed uint64
	superseded    bool
	newer         vclock.Dot
}

// NewWrite returns the state of a write to the given number of owners. That number must be at most MaxOwners and
// enough to meet need.
func NewWrite(quorum Need, ownerCount int) Write { return Write{need: quorum, owners: ownerCount} }

// Ack records that owner i has stored and synced the write.
func (w *Write) Ack(owner int) {
	if w.failed>>owner&1 == 0 {
		w.acked |= 1 << owner
	}
}

// Fail records that owner i refused the write, or that the outcome there is unknown.
func (w *Write) Fail(owner int) {
	if w.acked>>owner&1 == 0 {
		w.failed |= 1 << owner
	}
}

// Superseded records that owner i holds a newer write with the given dot.
func (w *Write) Superseded(owner int, newerWrite vclock.Dot) {
	w.Fail(owner)
	w.superseded = true
	if w.newer.Less(newerWrite) {
		w.newer = newerWrite
	}
}

// Verdict returns the outcome so far. A write with enough acknowledgements is Done regardless of other replies,
// because its quorum intersects the quorum of every previously acknowledged write.
func (w *Write) Verdict() Verdict {
	switch {
	case w.need.Met(w.acked):
		return Done
	case w.superseded:
		return Restamp
	case !w.need.Possible(w.failed, w.owners):
		return Impossible
	}
	return Pending
}

// Acked returns the number of owners known to hold the write.
func (w *Write) Acked() int { return countOwners(w.acked) }

// Newer returns the highest dot passed to Superseded.
func (w *Write) Newer() vclock.Dot { return w.newer }

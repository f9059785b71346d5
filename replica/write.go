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
	// Done means that enough owners have answered to satisfy the requested consistency level.
	Done
	// RaiseTimestamp means that an owner holds a write of the key with a higher timestamp. The coordinator must retry
	// with a timestamp above Write.Newer. Otherwise its write could lose to one that had finished before it began.
	RaiseTimestamp
	// Impossible means that so many owners have failed that the rest cannot satisfy the requested consistency
	// level.
	Impossible
)

// A Write tracks the replies to one attempt of a quorum write. The attempt has a fixed timestamp and epoch. The
// caller passes in each owner's answer once. A Write does no I/O.
//
// Invariant: no owner is in both acked and failed.
type Write struct {
	need          Need
	owners        int
	acked, failed uint64
	superseded    bool
	newer         vclock.Dot
}

// NewWrite returns the state of a quorum write. ownerCount must be at most MaxOwners and large enough to meet the
// quorum.
func NewWrite(quorum Need, ownerCount int) Write { return Write{need: quorum, owners: ownerCount} }

// Ack records that the owner with the given index has stored and synced the write.
func (w *Write) Ack(owner int) {
	if w.failed>>owner&1 == 0 {
		w.acked |= 1 << owner
	}
}

// Fail records that an owner refused the write, or that the outcome on that owner is unknown.
func (w *Write) Fail(owner int) {
	if w.acked>>owner&1 == 0 {
		w.failed |= 1 << owner
	}
}

// Superseded records that an owner already holds a newer write of the key.
func (w *Write) Superseded(owner int, newerWrite vclock.Dot) {
	w.Fail(owner)
	w.superseded = true
	if w.newer.Less(newerWrite) {
		w.newer = newerWrite
	}
}

// Verdict returns the outcome so far. Once a quorum has acknowledged, the write is Done even if another owner holds
// a newer write. This is safe because no owner in the quorum reported the newer write, so it cannot have finished
// before this write began. The two writes are concurrent.
func (w *Write) Verdict() Verdict {
	switch {
	case w.need.Met(w.acked):
		return Done
	case w.superseded:
		return RaiseTimestamp
	case !w.need.Possible(w.failed, w.owners):
		return Impossible
	}
	return Pending
}

// Acked returns the number of owners known to hold the write.
func (w *Write) Acked() (ackCount int) { return countOwners(w.acked) }

// Newer returns the dot of the newest competing write that was passed to Superseded.
func (w *Write) Newer() (supersededBy vclock.Dot) { return w.newer }

package hints

import (
	"slices"
	"time"

	"example.com/kvstore/internal/store"
)

// Undelivered hints show when this node may have the last copy of an acknowledged write. It must then keep the tables
// that it cannot read, since no other node can supply that write (rule: unreadable-kept).

// HasUndeliveredSloppyHints is like MayHoldSloppyHints, but returns false without reading the disk if no hint at all
// is waiting.
func (h *Hints) HasUndeliveredSloppyHints(deadline time.Time) bool {
	for _, backlog := range h.Backlogs() {
		if backlog.Hints > 0 {
			return h.MayHoldSloppyHints(deadline)
		}
	}
	return false
}

// MayAllLackWrite reports whether a write that only one owner has confirmed may still be waiting for all the given
// owners.
func (h *Hints) MayAllLackWrite(owners []uint64) bool {
	backlogs := h.Backlogs()
	isUpToDate := func(uid uint64) bool { return backlogs[uid].Hints == 0 }
	return h.hasSingleCopyWrite.Load() && !slices.ContainsFunc(owners, isUpToDate)
}

// noteIfSingleCopy records if at most one owner has confirmed w.
func (h *Hints) noteIfSingleCopy(place *store.Place, w *missedWrite) {
	if len(w.owners) >= len(place.Ring.Owners(place.Partition(w.Key)))-1 {
		h.hasSingleCopyWrite.Store(true)
	}
}

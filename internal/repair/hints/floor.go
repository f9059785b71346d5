package hints

import (
	"math"
	"time"

	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

// RaiseFloor raises the floor to a stamp, or as far as the counted hints here allow,
// durably, and gives it. If the deadline passes first it fails with Overloaded.
func (h *Hints) RaiseFloor(to uint64, deadline time.Time) (uint64, error) {
	return h.inLoop(deadline, func() (uint64, error) { return h.raiseFloor(to) })
}

// belowFloor reports whether a counted hint comes too late. A floor that was lost may have been as high as the
// time, until the heal sets a new one.
func (h *Hints) belowFloor(stamp uint64) bool { return stamp <= h.floor || h.store.Damage.KeysLost() }

// KeepsCounted reports whether there may be counted hints here.
func (h *Hints) KeepsCounted(deadline time.Time) bool {
	lowest, err := h.inLoop(deadline, h.lowestCounted)
	return err != nil || lowest != math.MaxUint64
}

// lowestCounted is the least countedStamp of all hints.
func (h *Hints) lowestCounted() (uint64, error) {
	if h.recount {
		lowest := uint64(math.MaxUint64)
		for e, err := range h.store.ScanOutbox {
			if err != nil {
				return 0, err
			}
			if hint, err := replica.DecodeHint(e.Key, e.Value); err == nil {
				lowest = min(lowest, countedStamp(&hint))
			}
		}
		h.lowest, h.recount = lowest, false
	}
	return h.lowest, nil
}

func (h *Hints) raiseFloor(to uint64) (uint64, error) {
	lowest, err := h.lowestCounted()
	if err != nil {
		return 0, err
	}
	limit := lowest - 1
	saved, _ := h.store.Keys.Number(store.KeyHintFloor)
	if to = max(min(to, limit), h.floor); to > saved {
		if err := h.store.Keys.Set(store.Number(store.KeyHintFloor, to)); err != nil {
			return 0, err
		}
		h.floor = to
	}
	return min(h.floor, limit), nil
}

// countedStamp is the stamp that a hint keeps the floor below: the greatest one there is,
// unless the hint is counted.
func countedStamp(hint *replica.Hint) uint64 {
	if !hint.Counted {
		return math.MaxUint64
	}
	stamp, _ := store.LowestStamp(&hint.KeyRecord) // it was checked when it came in
	return stamp
}

package store

import (
	"math"
	"time"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// Age is how far the oldest horizon of an owned partition lies behind the time. An idle cluster repeats
// its horizons, and then the age counts from the last repetition. Without any horizon it counts from
// this node's start. It is 0 for a node that is alone, which needs no rounds.
func (h *Horizons) Age() (age time.Duration) {
	place := h.store.Place()
	if place == nil || place.Alone() {
		return 0
	}
	t, now := h.current(), h.store.Clock.In(0)
	oldest, none := now, false
	for p := range place.Owned.All() {
		if stamp := max(t.recorded[p].Load(), t.confirmed[p].Load()); stamp != 0 {
			oldest = min(oldest, stamp)
		} else {
			none = true
		}
	}
	if none {
		age = run.Since(h.opened)
	}
	return max(age, vclock.StampTime(now).Sub(vclock.StampTime(oldest)))
}

// Lowest is the lowest horizon of an owned partition, or 0 if this node owns none.
func (h *Horizons) Lowest() uint64 {
	place := h.store.Place()
	if place == nil || place.Owned.Len() == 0 {
		return 0
	}
	t, lowest := h.current(), uint64(math.MaxUint64)
	for p := range place.Owned.All() {
		lowest = min(lowest, t.recorded[p].Load())
	}
	return lowest
}

// confirm notes for Age that a round with this horizon is about to be recorded. Store.changing is held.
func (h *Horizons) confirm(partitions ring.Set, horizon uint64) {
	t, now := h.current(), h.store.Clock.In(0)
	for p := range partitions.All() {
		if t.recorded[p].Load() == horizon {
			t.confirmed[p].Store(now)
		} else {
			t.confirmed[p].Store(max(t.confirmed[p].Load(), horizon))
		}
	}
}

package store

import (
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/vclock"
)

// aloneState is what AdvanceAlone keeps between its calls.
type aloneState struct {
	// stamp was the clock's last one at the time at. Store.changing guards both.
	stamp uint64
	at    time.Time
	// idle is the horizon while nothing is stamped above the recorded one. It follows the
	// wall clock, so that values expire from the disk although nobody writes.
	idle atomic.Uint64
}

// AdvanceAlone raises the horizons of a node that is the only member. It needs no round
// and writes nothing, so it also clears a full volume.
//
// All writes are local and none takes longer than MaxRequest, so nothing can arrive that
// was stamped before then. Nor can anything of an earlier start, whose stamps lie at or
// below the durable ceiling. Hence these horizons need not be durable: the next start
// finds a higher one. They follow the stamps, so they rise when the wall clock was put back.
func (h *Horizons) AdvanceAlone() {
	s := h.store
	if !s.Fence.data.Load() || s.Loading.Pending() != nil || !defences.Rounds {
		return // others may still join, and there is nothing to purge
	}
	t, partitions := h.current(), s.Place().Owned.Without(s.Damage.Incomplete())
	s.changing.Lock()
	defer s.changing.Unlock()
	if !s.Place().Alone() {
		return
	}
	if run.Since(h.alone.at) >= s.life.MaxRequest {
		t.promiseAll(partitions, h.alone.stamp)
		s.passage.Drain()
		t.recorded.raise(partitions, h.alone.stamp)
		s.passage.Drain()
		_ = s.tree.ApplySync(nil) // after it, all that was accepted is in a memtable or has failed
		h.alone.stamp, h.alone.at = s.Clock.Last(), run.Now()
	}
	for p := range partitions.All() {
		t.purgeable[p].Store(t.recorded[p].Load())
	}
	h.alone.idle.Store(vclock.NewStamp(s.life.Clock().Add(-s.life.MaxClockOffset)))
	h.Raised.Add(1)
	s.tree.HorizonMoved()
}

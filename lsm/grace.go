package lsm

import "sync/atomic"

// A grace tracks RCU grace periods, after which memory used by lock-free readers can be
// freed (sleepable read-copy-update, McKenney 2006). Readers call enter, load and use a
// pointer, and call leave. To free memory, unpublish the pointer, call now, and wait
// until passed reports true for that moment.
//
// Invariant: readers do no I/O and do not wait between enter and leave.
type grace struct {
	flips atomic.Uint64 // their parity is the phase that readers enter
	slots [readSlots]graceSlot
}

type graceSlot struct {
	in [2]atomic.Int64 // readers by phase
	_  [112]byte
}

// enter begins a read-side critical section. Pass its result to leave.
func (g *grace) enter(slot int) *atomic.Int64 {
	in := &g.slots[slot].in[g.flips.Load()%2]
	in.Add(1)
	return in
}

func leave(in *atomic.Int64) { in.Add(-1) }

// now gives the present moment, for passed.
func (g *grace) now() uint64 { return g.flips.Load() }

// passed reports whether all readers that were active at the moment have left. It
// advances the phase if it can, and never blocks. It must not be called concurrently.
func (g *grace) passed(moment uint64) bool {
	// A flip needs the other phase empty. A reader that loaded the phase before
	// a flip and counted itself after it is met by the second flip at the latest;
	// one that counts itself later still loads its pointer later, too.
	for g.flips.Load() < moment+2 {
		other := (g.flips.Load() + 1) % 2
		for i := range g.slots {
			if g.slots[i].in[other].Load() != 0 {
				return false
			}
		}
		g.flips.Add(1)
	}
	return true
}

package store

import (
	"encoding/binary"
	"fmt"
	"math/bits"
	"sync/atomic"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// horizonChunk is the number of partitions whose horizons share one key.
const horizonChunk = 64

// A horizonTable has the values of Horizons, by partition. Store.changing guards writes.
type horizonTable struct {
	shift              int // from a token to its partition
	promised, recorded stamps
	purgeable          stamps // recorded, as compactions see it
	confirmed          stamps // up to when the last round has found all owners equal: see Age
	ended              []atomic.Pointer[endedActors]
	// highest is the highest promise. A write above it need not fetch the stamps of its partition from memory.
	highest atomic.Uint64
}

type stamps []atomic.Uint64

// endedActors is what a round found out about actors, and in which epoch.
type endedActors struct {
	epoch uint64
	replica.Ended
}

func newHorizonTable(n int) *horizonTable {
	return &horizonTable{shift: 64 - bits.TrailingZeros(uint(n)), promised: make(stamps, n), recorded: make(stamps, n),
		purgeable: make(stamps, n), confirmed: make(stamps, n), ended: make([]atomic.Pointer[endedActors], n)}
}

// current gives the table. An epoch must be known.
func (h *Horizons) current() *horizonTable {
	if h.table.Load() == nil {
		h.table.CompareAndSwap(nil, newHorizonTable(h.store.Place().Ring.Partitions()))
	}
	return h.table.Load()
}

// horizonKey is the key that holds partition p.
func horizonKey(p int) string { return fmt.Sprintf("%s%05d", keyHorizon, p/horizonChunk) }

// load reads the table, and has stamps go on above what was promised.
func (h *Horizons) load(partitions int) error {
	t := newHorizonTable(partitions)
	for first := 0; first < partitions; first += horizonChunk {
		b := h.store.Keys.Get(horizonKey(first))
		if size := 16 * min(horizonChunk, partitions-first); b != nil && len(b) != size {
			return fmt.Errorf("%w: system key %q has %d bytes, expected %d", errs.Corrupt, horizonKey(first), len(b), size)
		}
		for p := first; len(b) > 0; p, b = p+1, b[16:] {
			promised, recorded := binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:])
			t.promise(p, promised)
			t.recorded[p].Store(recorded)
			t.purgeable[p].Store(recorded)
			h.store.Clock.Resume(promised)
		}
	}
	h.table.Store(t)
	return nil
}

// settings are the keys that hold the partitions, with a horizon of 0 for those in reset.
func (t *horizonTable) settings(partitions, reset ring.Set) (settings []Setting) {
	end := 0
	for p := range partitions.All() {
		if p < end {
			continue
		}
		first := p - p%horizonChunk
		end = min(first+horizonChunk, len(t.promised))
		var b []byte
		for q := first; q < end; q++ {
			recorded := t.recorded[q].Load()
			if reset.Has(q) {
				recorded = 0
			}
			b = binary.LittleEndian.AppendUint64(b, t.promised[q].Load())
			b = binary.LittleEndian.AppendUint64(b, recorded)
		}
		settings = append(settings, Setting{horizonKey(p), b})
	}
	return settings
}

// promise raises the promise of partition p. Nothing else may write one.
func (t *horizonTable) promise(p int, stamp uint64) {
	t.highest.Store(max(t.highest.Load(), stamp))
	t.promised[p].Store(max(t.promised[p].Load(), stamp))
}

func (t *horizonTable) promiseAll(partitions ring.Set, stamp uint64) {
	for p := range partitions.All() {
		t.promise(p, stamp)
	}
}

// forget sets horizons back to 0. Promises stay.
func (t *horizonTable) forget(partitions ring.Set) {
	for p := range partitions.All() {
		t.recorded[p].Store(0)
		t.purgeable[p].Store(0)
	}
}

func (s stamps) raise(partitions ring.Set, to uint64) {
	for p := range partitions.All() {
		s[p].Store(max(s[p].Load(), to))
	}
}

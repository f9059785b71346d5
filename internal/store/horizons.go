package store

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// Horizons holds two stamps for each partition (rule: horizon). Nothing new is taken at
// or below the closed timestamp. The recorded horizon is the GC watermark: up to it all owners are proven to
// hold the same, so that tombstones may be purged. Package repair raises both, in what it calls a round.
type Horizons struct {
	// Raised counts the times that horizons were recorded, also unchanged ones.
	Raised atomic.Uint64

	store  *Store
	table  atomic.Pointer[horizonTable] // nil until it is first needed
	alone  singleNodeState
	opened time.Time
}

// A Moment names the epoch and the losses so far. Work that spans a change of either is
// void.
type Moment struct{ Epoch, losses uint64 }

// Moment is the present one, for work that is planned in the given epoch.
func (s *Store) Moment(epoch uint64) Moment { return Moment{epoch, s.Damage.losses.Load()} }

// Unchanged fails if data was lost, or the epoch has changed, since m.
func (s *Store) Unchanged(m Moment) error {
	switch {
	case m.losses != s.Damage.losses.Load():
		return errs.Damaged
	case m.Epoch != s.Place().Number:
		return errs.Stale
	}
	return nil
}

// HorizonDot is the highest dot that a horizon covers.
func HorizonDot(stamp uint64) vclock.Dot {
	if stamp == 0 {
		return vclock.Dot{}
	}
	return vclock.Dot{Stamp: stamp, Actor: math.MaxUint64}
}

// At gives the closed timestamp and the horizon of partition p.
func (h *Horizons) At(p int) replica.Horizon {
	t := h.currentTable()
	recorded := t.recorded[p].Load() // The horizon is read first, so that it is never above the closed timestamp.
	return replica.Horizon{Promised: t.closed[p].Load(), Recorded: recorded}
}

// Dot is the horizon of partition p as a dot: the lower bound of what owners still have to compare.
func (h *Horizons) Dot(p int) vclock.Dot { return HorizonDot(h.currentTable().recorded[p].Load()) }

// Dots is the Dot of every partition.
func (h *Horizons) Dots() []vclock.Dot {
	horizons := make([]vclock.Dot, len(h.currentTable().recorded))
	for p := range horizons {
		horizons[p] = h.Dot(p)
	}
	return horizons
}

// CloseUpTo raises the closed timestamp: from now on what is stamped at or below stamp is refused. When it returns,
// all that was accepted before is durable, in every snapshot and in the sums. It gives the causal actor if
// stamp covers all writes of this node's earlier actors, else 0.
func (h *Horizons) CloseUpTo(partitions ring.Set, stamp uint64) (actor uint64, err error) {
	s := h.store
	// Stamps go on above the closed timestamp, or a clock that is put back would get local writes refused.
	s.Clock.Adopt(stamp)
	s.changing.Lock()
	defer s.changing.Unlock()
	h.currentTable().closeAll(partitions, stamp)
	actor = s.Self.CausalActor()
	if stamp < s.Self.formerActorsUpTo.Load() {
		actor = 0
	}
	return actor, h.saveLocked(partitions)
}

// Sync makes all that was taken so far durable, under every policy.
func (h *Horizons) Sync(partitions ring.Set) error {
	h.store.changing.Lock()
	defer h.store.changing.Unlock()
	return h.saveLocked(partitions)
}

// Record raises the horizon to stamp, unless something has changed since the round began with CloseUpTo, or a ballot
// is in the way. actors are the causal actors that the owners named then, or nil if not all did.
// Compactions see the horizon last, when all that was judged by the old one is in memtables.
func (h *Horizons) Record(partitions ring.Set, stamp uint64, began Moment, actors []uint64) error {
	s, t := h.store, h.currentTable()
	if s.Ballots.blocksHorizon(partitions, stamp) {
		return errs.Superseded
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	if err := s.Unchanged(began); err != nil {
		return err
	}
	if invariants.Enabled {
		h.checkProven(partitions, stamp)
	}
	h.noteRoundCompleted(partitions, stamp)
	t.recorded.raise(partitions, stamp)
	if err := h.saveLocked(partitions); err != nil {
		return err
	}
	t.purgeable.raise(partitions, stamp)
	s.Sums.noteHorizonRecorded(partitions, stamp, began)
	if actors != nil {
		e := &endedActors{began.Epoch, replica.Ended{Horizon: stamp, Current: actors}}
		for p := range partitions.All() {
			t.ended[p].Store(e)
		}
	}
	h.Raised.Add(1)
	s.tree.HorizonMoved()
	return nil
}

// Forget sets horizons back to 0, durably. Closed timestamps stay.
func (h *Horizons) Forget(partitions ring.Set) error {
	h.store.changing.Lock()
	defer h.store.changing.Unlock()
	h.currentTable().resetHorizons(partitions)
	return h.saveLocked(partitions)
}

// Ended tells which actors of partition p have ended, as the round found out that recorded
// this horizon in this epoch. It is nil if none did, or if the next round has begun.
func (h *Horizons) Ended(p int, epoch, recorded uint64) *replica.Ended {
	e := h.currentTable().ended[p].Load()
	ofThatRound := e != nil && e.epoch == epoch && e.Horizon == recorded
	if !ofThatRound || !e.Open(h.At(p)) {
		return nil
	}
	return &e.Ended
}

// saveLocked makes the stamps of some partitions durable, behind all writes that were
// judged by the old ones. It writes only those that have changed, and syncs the log in any
// case. Store.changing is held.
func (h *Horizons) saveLocked(partitions ring.Set) error {
	keys := &h.store.Keys
	isSaved := func(x Setting) bool { return bytes.Equal(x.value, keys.Get(x.key)) }
	changed := slices.DeleteFunc(h.currentTable().encodeSettings(partitions, nil), isSaved)
	h.store.barrier.Drain()
	return errs.FromEngine(keys.Set(changed...))
}

// classifyWrite decides about a record of partition p by the closed timestamp and the horizon. The caller is inside the barrier.
func (h *Horizons) classifyWrite(p int, rec *lsm.Record, from replica.Source) replica.Judgement {
	if rec.Min.Stamp > h.currentTable().highest.Load() || !defences.ClosedStamp {
		return replica.Take
	}
	at := h.At(p)
	purgeable := rec.Max.Stamp <= at.Recorded && Record(*rec).Gone(at.Recorded)
	return at.Judge(from, rec.Min, rec.Max, purgeable)
}

// horizonForToken is the horizon of a token's partition. It makes no dot of it, so that a read need not wait
// for that memory before it goes on.
func (h *Horizons) horizonForToken(token uint64) uint64 {
	t := h.table.Load()
	if t == nil {
		return 0
	}
	return t.recorded[token>>t.shift].Load()
}

// purgeableUpTo tells compactions up to which dot tombstones may go.
func (h *Horizons) purgeableUpTo(token uint64) vclock.Dot {
	if token > LastToken || !defences.Purge {
		return HorizonDot(math.MaxUint64) // The node's own keys have no other replicas.
	}
	t := h.table.Load()
	if t == nil {
		return vclock.Dot{}
	}
	stamp := t.purgeable[token>>t.shift].Load()
	if held := h.store.Hold.Point(); held != nil && len(held.Horizons) == len(t.purgeable) {
		stamp = min(stamp, held.Horizons[token>>t.shift])
	}
	// What a running call may have read must not go before that call has ended.
	if idle := h.alone.idle.Load(); idle > stamp && h.store.Clock.Last() <= stamp {
		stamp = idle
	}
	return HorizonDot(stamp)
}

// horizonChunk is the number of partitions whose horizons share one key.
const horizonChunk = 64

// A horizonTable has the values of Horizons, by partition. Store.changing guards writes.
type horizonTable struct {
	shift            int // from a token to its partition
	closed, recorded partitionStamps
	purgeable        partitionStamps // recorded, as compactions see it
	confirmed        partitionStamps // up to when the last round has found all owners equal: see Age
	ended            []atomic.Pointer[endedActors]
	// highest is the highest closed timestamp. A write above it need not fetch the stamps of its partition from memory.
	highest atomic.Uint64
}

type partitionStamps []atomic.Uint64

// endedActors is what a round found out about actors, and in which epoch.
type endedActors struct {
	epoch uint64
	replica.Ended
}

func newHorizonTable(n int) *horizonTable {
	return &horizonTable{shift: 64 - bits.TrailingZeros(uint(n)), closed: make(partitionStamps, n), recorded: make(partitionStamps, n),
		purgeable: make(partitionStamps, n), confirmed: make(partitionStamps, n), ended: make([]atomic.Pointer[endedActors], n)}
}

// currentTable gives the table. An epoch must be known.
func (h *Horizons) currentTable() *horizonTable {
	if h.table.Load() == nil {
		h.table.CompareAndSwap(nil, newHorizonTable(h.store.Place().Ring.Partitions()))
	}
	return h.table.Load()
}

// horizonKey is the key that holds partition p.
func horizonKey(p int) string { return fmt.Sprintf("%s%05d", keyHorizon, p/horizonChunk) }

// load reads the table, and has stamps go on above the closed timestamps.
func (h *Horizons) load(partitions int) error {
	t := newHorizonTable(partitions)
	for first := 0; first < partitions; first += horizonChunk {
		b := h.store.Keys.Get(horizonKey(first))
		if size := 16 * min(horizonChunk, partitions-first); b != nil && len(b) != size {
			return fmt.Errorf("%w: system key %q has %d bytes, expected %d", errs.Corrupt, horizonKey(first), len(b), size)
		}
		for p := first; len(b) > 0; p, b = p+1, b[16:] {
			closed := binary.LittleEndian.Uint64(b)
			recorded := binary.LittleEndian.Uint64(b[8:])
			t.closeUpTo(p, closed)
			t.recorded[p].Store(recorded)
			t.purgeable[p].Store(recorded)
			h.store.Clock.Resume(closed)
		}
	}
	h.table.Store(t)
	return nil
}

// encodeSettings are the keys that hold the partitions, with a horizon of 0 for those in reset.
func (t *horizonTable) encodeSettings(partitions, reset ring.Set) (settings []Setting) {
	end := 0
	for p := range partitions.All() {
		if p < end {
			continue
		}
		first := p - p%horizonChunk
		end = min(first+horizonChunk, len(t.closed))
		var b []byte
		for q := first; q < end; q++ {
			if invariants.Enabled {
				t.checkOrder(q)
			}
			recorded := t.recorded[q].Load()
			if reset.Has(q) {
				recorded = 0
			}
			b = binary.LittleEndian.AppendUint64(b, t.closed[q].Load())
			b = binary.LittleEndian.AppendUint64(b, recorded)
		}
		settings = append(settings, Setting{horizonKey(p), b})
	}
	return settings
}

// closeUpTo raises the closed timestamp of partition p. Nothing else may write one.
func (t *horizonTable) closeUpTo(p int, stamp uint64) {
	t.highest.Store(max(t.highest.Load(), stamp))
	t.closed[p].Store(max(t.closed[p].Load(), stamp))
}

func (t *horizonTable) closeAll(partitions ring.Set, stamp uint64) {
	for p := range partitions.All() {
		t.closeUpTo(p, stamp)
	}
}

// resetHorizons sets horizons back to 0. Closed timestamps stay.
func (t *horizonTable) resetHorizons(partitions ring.Set) {
	for p := range partitions.All() {
		t.recorded[p].Store(0)
		t.purgeable[p].Store(0)
	}
}

func (s partitionStamps) raise(partitions ring.Set, to uint64) {
	for p := range partitions.All() {
		s[p].Store(max(s[p].Load(), to))
	}
}

// Age is how far the oldest horizon of an owned partition lies behind the time. An idle cluster repeats
// its horizons, and then the age counts from the last repetition. Without any horizon it counts from
// this node's start. It is 0 for a node that is alone, which needs no rounds.
func (h *Horizons) Age() (age time.Duration) {
	place := h.store.Place()
	if place == nil || place.Alone() {
		return 0
	}
	t := h.currentTable()
	now := h.store.Clock.In(0)
	oldest := now
	none := false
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
	t := h.currentTable()
	lowest := uint64(math.MaxUint64)
	for p := range place.Owned.All() {
		lowest = min(lowest, t.recorded[p].Load())
	}
	return lowest
}

// noteRoundCompleted notes for Age that a round with this horizon is about to be recorded. Store.changing is held.
func (h *Horizons) noteRoundCompleted(partitions ring.Set, horizon uint64) {
	t := h.currentTable()
	now := h.store.Clock.In(0)
	for p := range partitions.All() {
		if t.recorded[p].Load() == horizon {
			t.confirmed[p].Store(now)
		} else {
			t.confirmed[p].Store(max(t.confirmed[p].Load(), horizon))
		}
	}
}

// singleNodeState is what AdvanceAlone keeps between its calls.
type singleNodeState struct {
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
	if !s.JoinFence.hasData.Load() || s.Loading.Pending() != nil || !defences.Rounds {
		return // Others may still join, and there is nothing to purge.
	}
	t := h.currentTable()
	partitions := s.Place().Owned.Without(s.Damage.Incomplete())
	s.changing.Lock()
	defer s.changing.Unlock()
	if !s.Place().Alone() {
		return
	}
	if run.Since(h.alone.at) >= s.life.MaxRequest {
		t.closeAll(partitions, h.alone.stamp)
		s.barrier.Drain()
		if invariants.Enabled {
			h.pruneLedger(partitions, h.alone.stamp)
		}
		t.recorded.raise(partitions, h.alone.stamp)
		s.barrier.Drain()
		_ = s.tree.ApplySync(nil) // After this, all that was accepted is in a memtable or has failed.
		h.alone.stamp, h.alone.at = s.Clock.Last(), run.Now()
	}
	for p := range partitions.All() {
		t.purgeable[p].Store(t.recorded[p].Load())
	}
	h.alone.idle.Store(vclock.NewStamp(s.life.Clock().Add(-s.life.MaxClockOffset)))
	h.Raised.Add(1)
	s.tree.HorizonMoved()
}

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

// Horizons tracks when tombstones may be purged (rule: horizon). It holds two timestamps per partition:
//   - The closed timestamp. This node accepts no new write at or below it.
//   - The GC horizon. All replicas are proven to hold the same writes up to it, so older tombstones may be purged.
//
// Package repair advances both periodically, in what it calls a horizon round.
type Horizons struct {
	// Raised counts the updates of the GC horizons, including updates that left them unchanged.
	Raised atomic.Uint64

	store  *Store
	table  atomic.Pointer[horizonTable] // nil until it is first needed
	alone  singleNodeGCState
	opened time.Time
}

// A Generation combines an epoch number with this node's count of data losses. Work that spans a change of either
// is invalid.
type Generation struct{ Epoch, losses uint64 }

// Generation returns the given epoch and this node's current count of data losses. Pass it to CheckGeneration before
// committing work that begins now.
func (s *Store) Generation(epoch uint64) Generation { return Generation{epoch, s.Damage.losses.Load()} }

// CheckGeneration fails if data was lost, or the epoch has changed, since m.
func (s *Store) CheckGeneration(began Generation) error {
	switch {
	case began.losses != s.Damage.losses.Load():
		return errs.Damaged
	case began.Epoch != s.Place().Number:
		return errs.Stale
	}
	return nil
}

// HorizonDot converts a timestamp to a dot (a write ID) that sorts after all writes with that timestamp. Zero stays
// zero.
func HorizonDot(stamp uint64) vclock.Dot {
	if stamp == 0 {
		return vclock.Dot{}
	}
	return vclock.Dot{Stamp: stamp, Actor: math.MaxUint64}
}

// ForPartition returns the closed timestamp and the tombstone GC horizon of partition p.
func (h *Horizons) ForPartition(p int) replica.Horizon {
	t := h.currentTable()
	// Load the GC horizon before the closed timestamp. Otherwise a concurrent advance of both could yield a horizon
	// above the closed timestamp.
	recorded := t.gcHorizons[p].Load()
	return replica.Horizon{Promised: t.closed[p].Load(), Recorded: recorded}
}

// HorizonAsDot returns the GC horizon of partition p as a dot. Anti-entropy only needs to compare newer records.
func (h *Horizons) HorizonAsDot(p int) vclock.Dot {
	return HorizonDot(h.currentTable().gcHorizons[p].Load())
}

// AllHorizonsAsDots returns the tombstone GC horizon of every partition, converted by HorizonDot.
func (h *Horizons) AllHorizonsAsDots() []vclock.Dot {
	horizons := make([]vclock.Dot, len(h.currentTable().gcHorizons))
	for p := range horizons {
		horizons[p] = h.HorizonAsDot(p)
	}
	return horizons
}

// AdvanceClosedTimestamp makes the partitions reject new writes at or below stamp. When it returns, all previously
// accepted writes are durable, visible to snapshots and included in the checksums.
//
// actor is this node's current writer ID for causal writes. It is 0 if one of the node's earlier IDs may have
// written above stamp.
func (h *Horizons) AdvanceClosedTimestamp(partitions ring.Set, stamp uint64) (actor uint64, err error) {
	s := h.store
	// Advance the clock past the closed timestamp. Otherwise local writes would be rejected if the wall clock were
	// set back.
	s.Clock.ForceAdvance(stamp)
	s.changing.Lock()
	defer s.changing.Unlock()
	h.currentTable().advanceClosedTimestamps(partitions, stamp)
	actor = s.Self.CausalActor()
	if stamp < s.Self.formerActorsUpTo.Load() {
		actor = 0
	}
	return actor, h.saveLocked(partitions)
}

// Sync makes all writes accepted so far durable, regardless of the sync policy.
func (h *Horizons) Sync(partitions ring.Set) error {
	h.store.changing.Lock()
	defer h.store.changing.Unlock()
	return h.saveLocked(partitions)
}

// AdvanceHorizon durably advances the partitions' tombstone GC horizon to stamp. It fails if the epoch has changed
// or data was lost since AdvanceClosedTimestamp, or if an unfinished Paxos ballot may still overwrite an older
// record.
//
// actors lists each owner's current writer ID, as returned by AdvanceClosedTimestamp. It is nil if any owner
// returned 0.
//
// Compactions use the new horizon only after all writes that were validated against the old one have reached a
// memtable.
func (h *Horizons) AdvanceHorizon(partitions ring.Set, stamp uint64, began Generation, writerIDs []uint64) error {
	s := h.store
	t := h.currentTable()
	if s.Ballots.blocksHorizonAdvance(partitions, stamp) {
		return errs.Superseded
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	if err := s.CheckGeneration(began); err != nil {
		return err
	}
	if invariants.Enabled {
		h.assertOwnersHaveSameWrites(partitions, stamp)
	}
	h.noteReplicasInSync(partitions, stamp)
	t.gcHorizons.raise(partitions, stamp)
	if err := h.saveLocked(partitions); err != nil {
		return err
	}
	t.purgeable.raise(partitions, stamp)
	s.Sums.noteHorizonAdvanced(partitions, stamp, began)
	if writerIDs != nil {
		e := &retiredWriterIDs{began.Epoch, replica.Ended{Horizon: stamp, Current: writerIDs}}
		for p := range partitions.All() {
			t.ended[p].Store(e)
		}
	}
	h.Raised.Add(1)
	s.tree.HorizonMoved()
	return nil
}

// ResetHorizons durably sets the partitions' GC horizons to 0. Their closed timestamps are unchanged.
func (h *Horizons) ResetHorizons(partitions ring.Set) error {
	h.store.changing.Lock()
	defer h.store.changing.Unlock()
	h.currentTable().resetHorizons(partitions)
	return h.saveLocked(partitions)
}

// EndedActors identifies the writer IDs that will never write to partition p again, and so can be pruned from
// version vectors. They are determined each time the tombstone GC horizon advances. The result is nil if the given
// epoch and horizon are not those of the latest advance, or if another advance has begun.
func (h *Horizons) EndedActors(p int, epoch, horizon uint64) *replica.Ended {
	e := h.currentTable().ended[p].Load()
	ofThatRound := e != nil && e.epoch == epoch && e.Horizon == horizon
	if !ofThatRound || !e.Open(h.ForPartition(p)) {
		return nil
	}
	return &e.Ended
}

// saveLocked persists the partitions' closed timestamps and GC horizons. It first waits for the writes that were
// validated against the old values to reach the WAL. It syncs the WAL even if no value has changed. Store.changing
// must be held.
func (h *Horizons) saveLocked(partitions ring.Set) error {
	keys := &h.store.Keys
	isSaved := func(x Setting) bool { return bytes.Equal(x.value, keys.Get(x.key)) }
	changed := slices.DeleteFunc(h.currentTable().encodeAsKeyUpdates(partitions, nil), isSaved)
	h.store.barrier.Drain()
	return errs.FromEngine(keys.Set(changed...))
}

// classifyWrite decides whether to store, ignore or reject a record of partition p, depending on whether it is so
// old that a later delete may have been purged. The caller must be inside the write barrier.
func (h *Horizons) classifyWrite(p int, rec *lsm.Record, from replica.Source) replica.Judgement {
	if rec.Min.Stamp > h.currentTable().maxClosed.Load() || !defences.ClosedStamp {
		return replica.Take
	}
	at := h.ForPartition(p)
	purgeable := rec.Max.Stamp <= at.Recorded && ToReplicaRecord(*rec).Gone(at.Recorded)
	return at.Judge(from, rec.Min, rec.Max, purgeable)
}

// horizonForToken returns the GC horizon of the token's partition as a plain timestamp. Converting to a dot would
// branch on the loaded value, which stalls reads on a CPU cache miss.
func (h *Horizons) horizonForToken(token uint64) uint64 {
	t := h.table.Load()
	if t == nil {
		return 0
	}
	return t.gcHorizons[token>>t.shift].Load()
}

// purgeableUpTo returns the dot up to which compactions may purge tombstones for the token.
func (h *Horizons) purgeableUpTo(token uint64) vclock.Dot {
	if token > LastToken || !defences.Purge {
		// Tombstones of the node's metadata can always be purged, because it is not replicated.
		return HorizonDot(math.MaxUint64)
	}
	t := h.table.Load()
	if t == nil {
		return vclock.Dot{}
	}
	stamp := t.purgeable[token>>t.shift].Load()
	if held := h.store.Hold.PinnedPoint(); held != nil && len(held.Horizons) == len(t.purgeable) {
		stamp = min(stamp, held.Horizons[token>>t.shift])
	}
	// Let an idle single-node cluster purge everything up to the wall clock time. A busy node must not, because a
	// running call may have read those records and still depend on them.
	if idle := h.alone.idle.Load(); idle > stamp && h.store.Clock.Last() <= stamp {
		stamp = idle
	}
	return HorizonDot(stamp)
}

// partitionsPerHorizonKey is the number of partitions whose horizons are stored in one system key.
const partitionsPerHorizonKey = 64

// A horizonTable holds the per-partition state of Horizons. Writers must hold Store.changing.
type horizonTable struct {
	shift              int // token >> shift is the token's partition
	closed, gcHorizons partitionStamps
	// purgeable holds the timestamps up to which compactions may purge tombstones. A new GC horizon is copied here
	// only after it is durable.
	purgeable partitionStamps
	// inSyncUpTo holds the time up to which each partition's replicas were last found to be equal.
	inSyncUpTo partitionStamps
	ended      []atomic.Pointer[retiredWriterIDs]
	// maxClosed is the maximum closed timestamp of all partitions. A write above it skips the per-partition lookup,
	// which is usually a cache miss.
	maxClosed atomic.Uint64
}

type partitionStamps []atomic.Uint64

// retiredWriterIDs records which causal writer IDs are known to have stopped writing, and in which epoch that was
// established.
type retiredWriterIDs struct {
	epoch uint64
	replica.Ended
}

func newHorizonTable(n int) *horizonTable {
	return &horizonTable{shift: 64 - bits.TrailingZeros(uint(n)), closed: make(partitionStamps, n), gcHorizons: make(partitionStamps, n),
		purgeable: make(partitionStamps, n), inSyncUpTo: make(partitionStamps, n), ended: make([]atomic.Pointer[retiredWriterIDs], n)}
}

// currentTable returns the horizon table, creating it if necessary. An epoch must be installed.
func (h *Horizons) currentTable() *horizonTable {
	if h.table.Load() == nil {
		h.table.CompareAndSwap(nil, newHorizonTable(h.store.Place().Ring.Partitions()))
	}
	return h.table.Load()
}

// horizonKey returns the system key that stores the horizon of partition p.
func horizonKey(p int) string { return fmt.Sprintf("%s%05d", keyHorizon, p/partitionsPerHorizonKey) }

// load reads the horizon table and advances the clock past all closed timestamps.
func (h *Horizons) load(partitions int) error {
	t := newHorizonTable(partitions)
	for first := 0; first < partitions; first += partitionsPerHorizonKey {
		b := h.store.Keys.Get(horizonKey(first))
		if size := 16 * min(partitionsPerHorizonKey, partitions-first); b != nil && len(b) != size {
			return fmt.Errorf("%w: system key %q has %d bytes, expected %d", errs.Corrupt, horizonKey(first), len(b), size)
		}
		for p := first; len(b) > 0; p, b = p+1, b[16:] {
			closed := binary.LittleEndian.Uint64(b)
			recorded := binary.LittleEndian.Uint64(b[8:])
			t.advanceClosedTimestamp(p, closed)
			t.gcHorizons[p].Store(recorded)
			t.purgeable[p].Store(recorded)
			h.store.Clock.ResumeAbove(closed)
		}
	}
	h.table.Store(t)
	return nil
}

// encodeAsKeyUpdates returns the system key updates that persist the given partitions. Partitions in reset are written
// with a horizon of 0.
func (t *horizonTable) encodeAsKeyUpdates(partitions, reset ring.Set) (updates []Setting) {
	end := 0
	for p := range partitions.All() {
		if p < end {
			continue
		}
		first := p - p%partitionsPerHorizonKey
		end = min(first+partitionsPerHorizonKey, len(t.closed))
		var b []byte
		for q := first; q < end; q++ {
			if invariants.Enabled {
				t.assertTimestampsOrdered(q)
			}
			recorded := t.gcHorizons[q].Load()
			if reset.Has(q) {
				recorded = 0
			}
			b = binary.LittleEndian.AppendUint64(b, t.closed[q].Load())
			b = binary.LittleEndian.AppendUint64(b, recorded)
		}
		updates = append(updates, Setting{horizonKey(p), b})
	}
	return updates
}

// advanceClosedTimestamp advances the closed timestamp of partition p. All updates of t.closed must go through it.
func (t *horizonTable) advanceClosedTimestamp(p int, stamp uint64) {
	t.maxClosed.Store(max(t.maxClosed.Load(), stamp))
	t.closed[p].Store(max(t.closed[p].Load(), stamp))
}

func (t *horizonTable) advanceClosedTimestamps(partitions ring.Set, stamp uint64) {
	for p := range partitions.All() {
		t.advanceClosedTimestamp(p, stamp)
	}
}

// resetHorizons sets the partitions' GC horizons to 0 in memory. Their closed timestamps are unchanged.
func (t *horizonTable) resetHorizons(partitions ring.Set) {
	for p := range partitions.All() {
		t.gcHorizons[p].Store(0)
		t.purgeable[p].Store(0)
	}
}

func (s partitionStamps) raise(partitions ring.Set, to uint64) {
	for p := range partitions.All() {
		s[p].Store(max(s[p].Load(), to))
	}
}

// OldestHorizonAge returns how far tombstone GC lags behind the current time in the slowest owned partition. It
// returns 0 in a single-node cluster.
//
// In an idle cluster the horizons do not advance, so the age counts from when the replicas were last found equal.
// For a partition without a horizon it counts from this node's start.
func (h *Horizons) OldestHorizonAge() (age time.Duration) {
	place := h.store.Place()
	if place == nil || place.Alone() {
		return 0
	}
	t := h.currentTable()
	now := h.store.Clock.StampFromNow(0)
	oldest := now
	none := false
	for p := range place.Owned.All() {
		if stamp := max(t.gcHorizons[p].Load(), t.inSyncUpTo[p].Load()); stamp != 0 {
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

// LowestHorizon returns the lowest tombstone GC horizon among this node's partitions, or 0 if it owns none.
func (h *Horizons) LowestHorizon() uint64 {
	place := h.store.Place()
	if place == nil || place.Owned.Len() == 0 {
		return 0
	}
	t := h.currentTable()
	lowest := uint64(math.MaxUint64)
	for p := range place.Owned.All() {
		lowest = min(lowest, t.gcHorizons[p].Load())
	}
	return lowest
}

// noteReplicasInSync records that the partitions' replicas were found equal, for OldestHorizonAge. Call it before
// storing the new horizon, with Store.changing held.
func (h *Horizons) noteReplicasInSync(partitions ring.Set, horizon uint64) {
	t := h.currentTable()
	now := h.store.Clock.StampFromNow(0)
	for p := range partitions.All() {
		if t.gcHorizons[p].Load() == horizon {
			t.inSyncUpTo[p].Store(now)
		} else {
			t.inSyncUpTo[p].Store(max(t.inSyncUpTo[p].Load(), horizon))
		}
	}
}

// singleNodeGCState is the state that AdvanceOnSingleNode keeps between calls.
type singleNodeGCState struct {
	// stamp is an earlier value of Clock.Last, which becomes the GC horizon once it is MaxRequest old.
	// Store.changing guards it and its sampling time.
	stamp uint64
	at    time.Time
	// idle is the GC horizon to use while the node receives no writes. It follows the wall clock, so that expired
	// values are still purged.
	idle atomic.Uint64
}

// AdvanceOnSingleNode advances the tombstone GC horizons of a single-node cluster. It sends no messages and writes
// nothing, so it can free space even on a full volume.
//
// It is safe to advance to a timestamp that is MaxRequest old, because all writes are local and finish within that
// time. The horizons need not be durable: no write survives a restart in flight, so the next start sets them to the
// clock's durable upper bound. They follow issued timestamps, and so advance even if the wall clock is set back.
func (h *Horizons) AdvanceOnSingleNode() {
	s := h.store
	if !s.JoinFence.hasData.Load() || s.Loading.PendingPartitions() != nil || !defences.Rounds {
		// There is nothing to purge yet. Leave the GC horizons alone, because other nodes may still join the empty
		// cluster.
		return
	}
	t := h.currentTable()
	partitions := s.Place().Owned.Without(s.Damage.IncompletePartitions())
	s.changing.Lock()
	defer s.changing.Unlock()
	if !s.Place().Alone() {
		return
	}
	if run.Since(h.alone.at) >= s.life.MaxRequest {
		t.advanceClosedTimestamps(partitions, h.alone.stamp)
		s.barrier.Drain()
		if invariants.Enabled {
			h.pruneWriteHistory(partitions, h.alone.stamp)
		}
		t.gcHorizons.raise(partitions, h.alone.stamp)
		s.barrier.Drain()
		// Wait until every accepted write is in a memtable or has failed.
		_ = s.tree.ApplySync(nil)
		h.alone.stamp = s.Clock.Last()
		h.alone.at = run.Now()
	}
	for p := range partitions.All() {
		t.purgeable[p].Store(t.gcHorizons[p].Load())
	}
	h.alone.idle.Store(vclock.NewStamp(s.life.Clock().Add(-s.life.MaxClockOffset)))
	h.Raised.Add(1)
	s.tree.HorizonMoved()
}

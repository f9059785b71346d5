package store

import (
	"sync"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/base/worst"
	"example.com/kvstore/internal/store/sums"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// slotsInFlight is how many slots span the time for which a write may be on its way.
const slotsInFlight = 3

// Sums add up, by partition, the records that the log has taken above the horizon. Owners with equal
// sums have logged the same, and need not read it to know (rule: equal-sums).
//
// They are in memory, and belong to one Moment: a start, a loss or a new epoch empties them and
// makes them unknown. The next round makes them known, since its merges bring every owner all
// that was not counted. So no clock has to tell what that may be.
type Sums struct {
	store *Store
	mu    struct {
		sync.Mutex
		moment Moment
		table  *sums.Table
		known  ring.Set
		// uncountedUpTo is what the fastest clock showed when the sums were emptied.
		uncountedUpTo uint64
	}
}

// A checksumDelta is what one Write adds to the sums once the log has it. It is made beforehand, because
// keys and values do not outlast Take.
type checksumDelta struct {
	generation Moment
	terms      []sums.Term
	state      [sums.Bytes]byte
}

// addRecord takes in a record that goes to the log; rec is the engine's form of r. A causal one counts
// under the stamp of each sibling too, since a horizon may come to lie between them.
func (t *checksumDelta) addRecord(place *Place, r *replica.KeyRecord, rec *lsm.Record) {
	if place.Alone() {
		return
	}
	x := sums.Term{Partition: place.Ring.Partition(rec.Token), Stamp: rec.Max.Stamp, Sum: place.sumKey.Sum(r, &t.state)}
	t.terms = append(t.terms, x)
	if rec.Min == rec.Max {
		return
	}
	set, _ := vclock.DecodeSet(r.Value) // The engine refuses a value that does not decode.
	for _, s := range set.Siblings {
		if s.Dot != rec.Max {
			x.Stamp = s.Dot.Stamp
			t.terms = append(t.terms, x)
		}
	}
}

// Width is the span of stamps that share a slot.
func (s *Sums) Width() uint64 {
	life := s.store.life
	return max(vclock.NewStamp(vclock.StampTime(0).Add(life.MaxRequest+life.MaxClockOffset))/slotsInFlight, 1)
}

// add counts what the log has taken. What was checked before a loss may have been lost.
func (s *Sums) add(t *checksumDelta) {
	if len(t.terms) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refreshLocked()
	if t.generation == s.mu.moment {
		s.mu.table.Add(t.terms)
	}
}

// A PartitionSum is what this node has logged of a partition above its horizon.
type PartitionSum struct {
	Partition int
	// Known is false if records may be missing from the Sum. It then equals that of no other owner.
	Known bool
	Sum   sums.Sum
}

// UpTo gives the sums of some partitions, from their horizons up to a stamp or a little further.
func (s *Sums) UpTo(partitions ring.Set, stamp uint64) []PartitionSum {
	all := make([]PartitionSum, 0, partitions.Len())
	horizons := make([]uint64, 0, partitions.Len())
	width := s.Width()
	incomplete := s.store.Damage.Incomplete()
	s.mu.Lock()
	s.refreshLocked()
	for p := range partitions.All() {
		horizon := s.store.Horizons.At(p).Recorded
		countsAll := s.mu.known.Has(p) && !incomplete.Has(p)
		known := (countsAll || !defences.UnknownSums) && !worst.Sums
		all = append(all, PartitionSum{Partition: p, Known: known, Sum: s.mu.table.Slots(p).Between(horizon, stamp, width)})
		horizons = append(horizons, horizon)
	}
	// An unknown sum changes with the stamp for as long as that takes in more uncounted records.
	unknown := run.Mix(s.store.Self.Actor+min(stamp, s.mu.uncountedUpTo)) | 1
	s.mu.Unlock()

	// These hashes are made without the lock, since the log would wait for them.
	for i := range all {
		var nonce uint64
		if !all[i].Known {
			nonce = unknown
		}
		all[i].Sum = all[i].Sum.Plus(sums.Base(all[i].Partition, horizons[i], nonce))
	}
	return all
}

// noteHorizonRecorded takes in the end of a round, which began for this node at the given moment.
func (s *Sums) noteHorizonRecorded(partitions ring.Set, horizon uint64, began Moment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refreshLocked()
	if began != s.mu.moment {
		return
	}
	for p := range partitions.All() {
		s.mu.known.Add(p)
		s.mu.table.Slots(p).Drop(horizon)
	}
}

// noteNewEpoch takes in a new epoch, before any write is taken in it. A node that has never had data has left
// nothing uncounted, so the first load of a cluster needs no merge either.
func (s *Sums) noteNewEpoch() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refreshLocked()
	if !s.store.JoinFence.hasData.Load() && !s.store.Damage.Any() && defences.JoinFence {
		s.mu.known = s.store.Place().Owned.Union(s.mu.known)
	}
}

// refreshLocked empties the sums if their moment has passed. mu is held.
func (s *Sums) refreshLocked() {
	place := s.store.Place()
	if now := s.store.Moment(place.Number); now != s.mu.moment {
		s.mu.moment = now
		s.mu.table = sums.NewTable(place.Ring.Partitions(), s.Width(), s.store.Horizons.At)
		s.mu.known = place.Ring.NewSet()
		s.mu.uncountedUpTo = s.store.Clock.In(s.store.life.MaxClockOffset)
	}
}

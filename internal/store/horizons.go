package store

import (
	"bytes"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/vclock"
)

// Horizons holds two stamps for each partition (rule: horizon). Nothing new is taken at
// or below the promise. Up to the recorded horizon all owners are proven to hold the
// same, so that tombstones may be purged. Package repair runs the rounds that raise them.
type Horizons struct {
	// Raised counts the times that horizons were recorded, also unchanged ones.
	Raised atomic.Uint64

	store  *Store
	table  atomic.Pointer[horizonTable] // nil until it is first needed
	alone  aloneState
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

// At gives the promise and the horizon of partition p.
func (h *Horizons) At(p int) replica.Horizon {
	t := h.current()
	recorded := t.recorded[p].Load() // first, so that it is not above the promise
	return replica.Horizon{Promised: t.promised[p].Load(), Recorded: recorded}
}

// Floor is the horizon of partition p as a dot.
func (h *Horizons) Floor(p int) vclock.Dot { return HorizonDot(h.current().recorded[p].Load()) }

// Floors is the Floor of every partition.
func (h *Horizons) Floors() []vclock.Dot {
	floors := make([]vclock.Dot, len(h.current().recorded))
	for p := range floors {
		floors[p] = h.Floor(p)
	}
	return floors
}

// Promise refuses from now on what is stamped at or below stamp. When it returns, all that
// was accepted before is durable, in every snapshot and in the sums. It gives the causal actor if the
// promise covers all writes of this node's earlier actors, else 0.
func (h *Horizons) Promise(partitions ring.Set, stamp uint64) (actor uint64, err error) {
	s := h.store
	s.Clock.Adopt(stamp) // or a clock that is put back would get local writes refused
	s.changing.Lock()
	defer s.changing.Unlock()
	h.current().promiseAll(partitions, stamp)
	if actor = s.Self.CausalActor(); stamp < s.Self.formerActorsUpTo.Load() {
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

// Record raises the horizon to stamp, unless something has changed since the promise.
// actors are the causal actors that the owners named then, or nil if not all did.
// Compactions see the horizon last, when all that was judged by the old one is in memtables.
func (h *Horizons) Record(partitions ring.Set, stamp uint64, promised Moment, actors []uint64) error {
	s, t := h.store, h.current()
	s.changing.Lock()
	defer s.changing.Unlock()
	if err := s.Unchanged(promised); err != nil {
		return err
	}
	h.confirm(partitions, stamp)
	t.recorded.raise(partitions, stamp)
	if err := h.saveLocked(partitions); err != nil {
		return err
	}
	t.purgeable.raise(partitions, stamp)
	s.Sums.recorded(partitions, stamp, promised)
	if actors != nil {
		e := &endedActors{promised.Epoch, replica.Ended{Horizon: stamp, Current: actors}}
		for p := range partitions.All() {
			t.ended[p].Store(e)
		}
	}
	h.Raised.Add(1)
	s.tree.HorizonMoved()
	return nil
}

// Forget sets horizons back to 0, durably. Promises stay.
func (h *Horizons) Forget(partitions ring.Set) error {
	h.store.changing.Lock()
	defer h.store.changing.Unlock()
	h.current().forget(partitions)
	return h.saveLocked(partitions)
}

// Ended tells which actors of partition p have ended, as the round found out that recorded
// this horizon in this epoch. It is nil if none did, or if the next round has begun.
func (h *Horizons) Ended(p int, epoch, recorded uint64) *replica.Ended {
	e := h.current().ended[p].Load()
	if e == nil || e.epoch != epoch || e.Horizon != recorded || !e.Open(h.At(p)) {
		return nil
	}
	return &e.Ended
}

// saveLocked makes the stamps of some partitions durable, behind all writes that were
// judged by the old ones. It writes only those that have changed, and syncs the log in any
// case. Store.changing is held.
func (h *Horizons) saveLocked(partitions ring.Set) error {
	keys := &h.store.Keys
	changed := slices.DeleteFunc(h.current().settings(partitions, nil), func(x Setting) bool { return bytes.Equal(x.value, keys.Get(x.key)) })
	h.store.passage.Drain()
	return errs.FromEngine(keys.Set(changed...))
}

// judge decides about a record of partition p. The caller is in the passage.
func (h *Horizons) judge(p int, rec *lsm.Record, from replica.Source) replica.Judgement {
	if rec.Min.Stamp > h.current().highest.Load() || !defences.Promise {
		return replica.Take
	}
	at := h.At(p)
	return at.Judge(from, rec.Min, rec.Max, rec.Max.Stamp <= at.Recorded && Record(*rec).Gone(at.Recorded))
}

// covering is the horizon of a token's partition. It makes no dot of it, so that a read need not wait
// for that memory before it goes on.
func (h *Horizons) covering(token uint64) uint64 {
	t := h.table.Load()
	if t == nil {
		return 0
	}
	return t.recorded[token>>t.shift].Load()
}

// purgeable tells compactions up to which dot tombstones may go.
func (h *Horizons) purgeable(token uint64) vclock.Dot {
	if token > LastToken || !defences.Purge {
		return HorizonDot(math.MaxUint64) // the node's own keys have no other replicas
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

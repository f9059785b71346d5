package store

import (
	"cmp"
	"encoding/binary"
	"iter"
	"slices"
	"sync/atomic"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

// Moves is this directory's part in moving data. A partition goes through these states:
//
//	        move begins           Ingest, Received           commit
//	empty ──────────────> gained ─────────────────> received ──────> owned
//	  ▲                     │ cancel                    │ cancel       │ moves away
//	  └── DropLeftover ── leftover <────────────────────┴──────────────┘
//
// One that is gained while it is leftover is neither read nor written before the drop: its
// records may have been deleted and purged at the owners since (rule: drop-first).
//
// Only one goroutine may call Received and DropLeftover.
type Moves struct {
	store *Store
	state atomic.Pointer[moveState] // nil until the epoch is Movable; Store.changing guards writes
	// tables is held by Ingest and DropLeftover, so that no table arrives after its drop.
	tables run.Semaphore
}

// A moveState is immutable, and durable together with its epoch.
//
//	Place.MoveID 8 | leftover, a bit each | received, a bit each
type moveState struct {
	place              *Place
	leftover, received ring.Set
}

func (st *moveState) encodeSettings() []Setting {
	if st == nil {
		return nil
	}
	none := st.place.Ring.NewSet()
	b := binary.LittleEndian.AppendUint64(nil, st.place.MoveID())
	return []Setting{{keyMoves, slices.Concat(b, none.Union(st.leftover), none.Union(st.received))}}
}

// load reads the state. If that was lost, anything but what is owned may be left over.
func (m *Moves) load(place *Place) {
	if !place.Movable() {
		return
	}
	st := &moveState{place: place, leftover: place.Ring.Select(func(p int) bool { return !place.Owned.Has(p) })}
	b := m.store.Keys.Get(keyMoves)
	size := len(place.Owned)
	if len(b) == 8+2*size && binary.LittleEndian.Uint64(b) == place.MoveID() {
		saved := ring.Set(b[8 : 8+size])
		if m.store.Damage.KeysLost() { // The damage may have uncovered an older state.
			saved = saved.Union(st.leftover.Without(place.Held))
		}
		st.leftover = st.leftover.Intersect(saved)
		st.received = b[8+size:]
	}
	m.state.Store(st)
	m.store.JoinFence.HasData()
}

// stateForEpoch gives the state for a new epoch, and the partitions that the node begins to gain in it.
// These are closed up to the move's stamp, and must start without a horizon. old may be nil, and any number
// of epochs may lie between the two. Store.changing is held.
func (m *Moves) stateForEpoch(old, place *Place) (st *moveState, gains ring.Set, err error) {
	s, before := m.store, cmp.Or(m.state.Load(), &moveState{})
	st, gains = &moveState{place: place}, place.Gains()
	switch {
	case old == nil:
	case old.Move != nil && old.MoveID() == place.MoveID():
		// The same move goes on, so nothing is gained anew.
		st.leftover = before.leftover
		st.received = before.received
		gains = nil
	default:
		st.leftover = before.leftover.Union(old.Held).Without(place.Owned)
		if !defences.DropFirst {
			st.leftover = nil
		}
		// Either of these shows that the directory is an older copy of itself.
		ownsUnreceived := place.Owned.Without(old.Owned).Without(before.received).Len() > 0 && defences.AwaitPulls
		missedGrowth := old.missedClusterGrowth(place) && len(place.Ring.Owners(0)) > 1
		if ownsUnreceived || missedGrowth {
			s.life.Logger.Error("kvstore: this directory does not remember a move that it took part in; the other owners bring its data back")
			if err := s.tree.Doubt(0, LastToken, false); err != nil {
				return nil, nil, errs.FromEngine(err)
			}
			s.Damage.signalLoss()
		}
	}
	if gains.Len() > 0 {
		s.Horizons.table.Load().closeAll(gains, place.Move.Stamp)
	}
	s.JoinFence.HasData()
	return st, gains, nil
}

// checkRead fails unless the node has held the tokens without a break since the state before.
// A read that overlapped a drop would answer "not found".
func (m *Moves) checkRead(before *moveState, lo, hi uint64) error {
	now := m.state.Load()
	if now == nil {
		return nil
	}
	before = cmp.Or(before, now)
	for r, p := now.place.Ring, now.place.Ring.Partition(lo); p <= r.Partition(hi); p++ {
		stays := before.place.Owned.Has(p) && now.place.Owned.Has(p)
		switch {
		case !now.place.Held.Has(p):
			return errs.Stale
		case r.Changed(p) > before.place.Number && !stays:
			return errs.Stale
		case before.leftover.Has(p):
			return errs.NotReady
		}
	}
	return nil
}

// Leftover are the partitions that wait for DropLeftover.
func (m *Moves) Leftover() ring.Set {
	if st := m.state.Load(); st != nil {
		return st.leftover
	}
	return nil
}

// Pending are the partitions that the node has yet to pull in the given epoch, or to pull again
// because it lost some of them.
func (m *Moves) Pending(place *Place) ring.Set {
	st := m.state.Load()
	if st == nil || st.place.MoveID() != place.MoveID() {
		return place.Pulls
	}
	return place.Pulls.Without(st.received).Union(place.Gains().Intersect(m.store.Damage.Incomplete()))
}

// DropLeftover removes the records of partitions that have moved away, or never finished coming.
func (m *Moves) DropLeftover() error {
	s, st := m.store, m.state.Load()
	if st == nil || st.leftover.Len() == 0 {
		return nil
	}
	if st.place.Self < 0 { // A node that is no member any more may have the last copy of something.
		return nil
	}
	if invariants.Enabled {
		st.checkDroppable()
	}
	m.tables.Lock()
	defer m.tables.Unlock()
	if err := s.tree.DropRanges(st.place.tokenRanges(st.leftover)); err != nil {
		return errs.FromEngine(err)
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	if st.leftover.Overlaps(s.Place().Owned) {
		// Meanwhile enter has marked these partitions as incomplete, and the drop has cleared that mark.
		if err := s.tree.Doubt(0, LastToken, false); err != nil {
			return errs.FromEngine(err)
		}
		s.Damage.signalLoss()
	}
	if _, err := s.replaceCausalActor(); err != nil {
		return err
	}
	next := *m.state.Load()
	next.leftover = next.leftover.Without(st.leftover)
	return m.saveLocked(&next, nil)
}

// tokenRanges gives the ranges of tokens that the partitions make up.
func (pl *Place) tokenRanges(partitions ring.Set) iter.Seq2[uint64, uint64] {
	return func(yield func(lo, hi uint64) bool) {
		var first uint64
		for p := range partitions.All() {
			lo, hi := pl.Tokens(p)
			if !partitions.Has(p - 1) {
				first = lo
			}
			if !partitions.Has(p+1) && !yield(first, hi) {
				return
			}
		}
	}
}

// Received records that the node has all that the old owners had of some partitions. It takes
// over their closed timestamps, and their horizons as far as it has refused what lies behind them. What it
// had lost of them, in loss, is healed. It fails if more was lost since the pull began.
func (m *Moves) Received(place *Place, horizons map[int]replica.Horizon, loss Loss, began Moment) error {
	s, t := m.store, m.store.Horizons.currentTable()
	s.changing.Lock()
	defer s.changing.Unlock()
	next := *m.state.Load()
	if next.place.MoveID() == place.MoveID() {
		began.Epoch = next.place.Number // New epochs within one move do not void the pull.
	}
	if err := s.Unchanged(began); err != nil {
		return err
	}
	done := place.Ring.NewSet()
	for p, h := range horizons {
		done.Add(p)
		if !place.Owned.Has(p) {
			t.closeUpTo(p, h.Promised)
			t.recorded[p].Store(min(h.Recorded, place.Move.Stamp))
		}
	}
	if invariants.Enabled {
		m.checkStreamed(place, done)
	}
	gains := done.Without(place.Owned)
	// The old owners' stamps, which their replies have brought, are above their ballots. Owners that stay
	// need the blanket promise too: where there will be fewer, a majority may be left that was never asked.
	if defences.MoveBlanket {
		if err := s.Ballots.promiseRangesLocked(done, max(s.Clock.Last(), s.Clock.In(0)), s.Place().streamingMaySkipOwner(done)); err != nil {
			return err
		}
	}
	next.received = next.received.Union(done)
	s.barrier.Drain()
	err := m.saveLocked(&next, t.encodeSettings(gains, nil))
	if healed := clipToPartitions(place, loss.ranges, gains); err == nil && healed != nil {
		err = errs.FromEngine(s.tree.Healed(healed...))
	}
	if err != nil {
		t.resetHorizons(gains)
	} else if s.Damage.Replacing() {
		s.Damage.refuseWrites(place)
	}
	return err
}

func (m *Moves) saveLocked(next *moveState, more []Setting) error {
	if err := m.store.Keys.Set(append(next.encodeSettings(), more...)...); err != nil {
		return errs.FromEngine(err)
	}
	m.state.Store(next)
	return nil
}

// An Intake writes pulled records and blocks, each in the order of a scan, directly into tables.
type Intake struct {
	store   *Store
	engine  *lsm.Intake
	place   *Place
	allowed ring.Set
}

// Ingest stores all that fill gives to the Intake, or after an error nothing (rule: whole-pages). It must
// be of partitions that place gains, or that are filled. These have no horizon, so no record has to be
// judged; and if they go meanwhile, they are dropped next.
func (m *Moves) Ingest(place *Place, fill func(*Intake) error) error {
	m.tables.Lock()
	defer m.tables.Unlock()
	rebuilding := m.store.Place().Owned.Intersect(m.store.Damage.Incomplete())
	in := &Intake{store: m.store, place: place, allowed: place.Gains().Union(rebuilding).Without(m.Leftover())}
	err := m.store.tree.Import(func(engine *lsm.Intake) error {
		in.engine = engine
		return fill(in)
	})
	if rebuilding.Len() > 0 { // A move reports its own trouble.
		m.store.noteNoSpace(err)
	}
	return errs.FromEngine(err)
}

// Add takes one record.
func (in *Intake) Add(r *replica.KeyRecord) error {
	rec, err := engineRecord(r)
	if err != nil {
		return err
	}
	if !in.allowed.Has(in.place.Ring.Partition(rec.Token)) {
		return errs.NotOwner
	}
	if err := in.store.Clock.ObserveRecord(&r.Record); err != nil {
		return err
	}
	if invariants.Enabled {
		in.noteStreamed(rec)
	}
	return in.engine.Add(rec)
}

// AddBlocks takes blocks of one partition, and tells how many records they had.
func (in *Intake) AddBlocks(b lsm.Blocks) (records int, err error) {
	if len(b.Encoded) == 0 {
		return 0, nil
	}
	if p := in.place.Ring.Partition(b.Lo); !in.allowed.Has(p) || in.place.Ring.Partition(b.Hi) != p {
		return 0, errs.NotOwner
	}
	if err := in.store.Clock.Observe(b.Floor.Stamp); err != nil {
		return 0, err
	}
	return in.engine.AddBlocks(b)
}

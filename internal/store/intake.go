package store

import (
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
)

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
	filled := m.store.Place().Owned.Intersect(m.store.Damage.Incomplete())
	in := &Intake{store: m.store, place: place, allowed: place.Gains().Union(filled).Without(m.Leftover())}
	return errs.FromEngine(m.store.tree.Import(func(engine *lsm.Intake) error {
		in.engine = engine
		return fill(in)
	}))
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

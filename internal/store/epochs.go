package store

import (
	"errors"
	"fmt"

	"example.com/kvstore/internal/errs"
	"example.com/kvstore/replica"
	"example.com/kvstore/ring"
	"example.com/kvstore/topology"
)

// Place is the epoch in force, nil before one is known.
func (s *Store) Place() *Place { return s.place.Load() }

// Head is what every reply of this node begins with: a status, its stamp and its epoch.
func (s *Store) Head(status replica.Status) replica.Reply {
	p := replica.Reply{Status: status, Stamp: s.Clock.Now()}
	if place := s.Place(); place != nil {
		p.Epoch = place.Number
	}
	return p
}

// LoadEpochs reads the known epochs, oldest first, and the state of their agreement.
func (s *Store) LoadEpochs() (chain []*topology.Epoch, state []byte, err error) {
	if chain, err = s.storedChain(); err != nil {
		return nil, nil, errs.FromOpen(s.cfg.Dir, err)
	}
	if s.Damage.KeysLost() {
		id, err := s.readIdentity()
		if len(id.Chain) > len(chain) {
			chain = id.Chain
		}
		if len(chain) == 0 {
			return nil, nil, fmt.Errorf("%s: what the node knew of its cluster was lost with a damaged file; %s: %w", s.cfg.Dir, startEmpty, errors.Join(errs.Corrupt, err))
		}
		s.Fence.HasData() // it may have had some
	}
	if n := len(chain); n > 0 {
		if err := s.Horizons.load(chain[n-1].Ring.Partitions()); err != nil {
			return nil, nil, errs.FromOpen(s.cfg.Dir, err)
		}
	}
	return chain, s.Keys.get(keyTopology), nil
}

func (s *Store) storedChain() (chain []*topology.Epoch, err error) {
	for n := uint64(1); ; n++ {
		b := s.Keys.get(epochKey(n))
		if b == nil {
			return chain, nil
		}
		e, err := topology.DecodeEpoch(b)
		if err != nil {
			return nil, fmt.Errorf("%w: epoch %d: %w", errs.Corrupt, n, err)
		}
		chain = append(chain, e)
	}
}

func epochKey(n uint64) string { return fmt.Sprintf("%s%020d", keyEpoch, n) }

// SaveEpochs makes epochs durable, and the state of their agreement unless it is nil.
func (s *Store) SaveEpochs(state []byte, epochs []*topology.Epoch) error {
	if state == nil && epochs == nil {
		return nil
	}
	return errs.FromEngine(s.Keys.Set(epochSettings(state, epochs)...))
}

func epochSettings(state []byte, epochs []*topology.Epoch) (settings []Setting) {
	if state != nil {
		settings = append(settings, Setting{keyTopology, state})
	}
	for _, e := range epochs {
		b, _ := e.AppendBinary(nil) // it never fails
		settings = append(settings, Setting{epochKey(e.Number), b})
	}
	return settings
}

// Resume puts the last epoch of a loaded chain in force, while the node is being opened. If
// keys were lost it saves the chain and the state of its agreement again.
func (s *Store) Resume(chain []*topology.Epoch, state []byte) error {
	s.SaveIdentity(chain)
	s.place.Store(newPlace(chain, s.Self.UID))
	err := s.Damage.CheckReplacing()
	if err == nil && s.Damage.KeysLost() {
		err = s.Keys.setOrDefer(epochSettings(state, chain)...)
	}
	if err != nil {
		return errs.FromOpen(s.cfg.Dir, err)
	}
	return nil
}

// Enter makes the new epochs at the end of chain durable, together with the state of
// their agreement, and puts the last one in force. It calls publish before any write is
// taken or any horizon is recorded in that epoch.
//
// Where a partition gains an owner its horizon starts again at zero: the new owner has
// promised nothing, and it joined without data, so it can bring nothing back.
//
// Invariant: what the log took in an earlier epoch is in every snapshot before this node
// answers anything in the new one.
func (s *Store) Enter(chain []*topology.Epoch, state []byte, publish func()) (err error) {
	old, place, learned := s.Place(), newPlace(chain, s.Self.UID), chain
	var more []Setting
	if old != nil {
		learned = chain[old.Number:]
	} else if more, err = s.Damage.beginReplacing(place); err != nil {
		return err
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	var gained ring.Set
	t := s.Horizons.table.Load()
	if old != nil && t != nil {
		gained = place.gained(old.Epoch, learned)
		more = t.settings(gained, gained)
	}
	s.entering.Store(true)
	defer s.entering.Store(false)
	s.passage.Drain()
	if err := s.Keys.Set(append(epochSettings(state, learned), more...)...); err != nil {
		return errs.FromEngine(err)
	}
	t.forget(gained)
	s.place.Store(place)
	publish()
	return nil
}

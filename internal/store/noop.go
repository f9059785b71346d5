package store

import (
	"bytes"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
)

// maxNoOpChecks limits the goroutines started by dropResurrectedSiblingsAsync. At the limit, further records are not checked.
const maxNoOpChecks = 256

// dropResurrectedSiblingsAsync keeps Paxos from resurrecting an overwritten value (rule: missed-seal). A no-op proposal
// rewrites an existing value under a new ballot. If a local causal write has already replaced that value, merging r
// brings it back as a sibling, so a second write removes it again. The merge itself cannot do that, because it must
// yield the same bytes in any order (invariant I2).
//
// dropResurrectedSiblingsAsync never blocks. If its background read of the local record comes too late, as on a saturated
// disk, the sibling stays.
func (s *Store) dropResurrectedSiblingsAsync(epoch uint64, r *replica.KeyRecord) {
	if !paxos.HasNoOp(&r.Record) {
		return
	}
	var own LocalRecord
	inMemory := s.VisitInMemory(r.Key, func(c LocalRecord) {
		if c.Causal { // only a causal record knows which values it has superseded
			own = c
			own.Value = bytes.Clone(c.Value)
		}
	})
	if inMemory && !own.Causal {
		return
	}
	incoming := *r
	incoming.Key = bytes.Clone(r.Key)
	incoming.Value = bytes.Clone(r.Value)
	s.noOpChecks.Run(func() {
		if !inMemory {
			// Share the clients' read queue, so that a burst of these reads does not delay WAL writes. An error can
			// be ignored, because an empty record causes no write below.
			own, _ = s.ReadWithDeadline(incoming.Key, run.Now().Add(s.life.MaxRequest))
		}
		s.dropResurrectedSiblings(epoch, incoming, own)
	})
}

// dropResurrectedSiblings merges the incoming and the local record, and stores the result without the values that Paxos
// re-proposed after they had been overwritten locally. It does nothing if there are no such values, or if the GC
// horizon has moved since the local record was read.
func (s *Store) dropResurrectedSiblings(epoch uint64, incoming replica.KeyRecord, own LocalRecord) {
	merged, dropped := paxos.WithoutReplacedNoOps(incoming.Record, own.Record)
	if !dropped {
		return
	}
	w := &Write{
		Records: []replica.KeyRecord{{Key: incoming.Key, Record: merged}},
		Epoch:   epoch,
		Origin:  Background,
		Source:  replica.Exchanged,
	}
	w.Valid = func(p int) bool { return s.Horizons.ForPartition(p).Recorded == own.Horizon.Stamp }
	_ = s.ApplyWriteAndWait(w)
}

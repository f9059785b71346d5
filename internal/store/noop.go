package store

import (
	"bytes"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
)

// maxNoOpChecks limits the goroutines started by checkNoOpProposals. At the limit, further records are not checked.
const maxNoOpChecks = 256

// checkNoOpProposals compares an incoming record with the local record before the two are merged. The incoming
// record may contain a no-op proposal of a value that the local record has already superseded. A second write then
// removes that sibling (rule: missed-seal). The merge cannot do so itself, because it must yield the same bytes in
// any order (invariant I2).
//
// checkNoOpProposals never blocks, so a disk read may happen too late, especially on a saturated disk. The value
// then remains as a sibling.
func (s *Store) checkNoOpProposals(epoch uint64, r *replica.KeyRecord) {
	if !paxos.HasSeal(&r.Record) {
		return
	}
	var own LocalRecord
	inMemory := s.Peek(r.Key, func(c LocalRecord) {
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
			// Queue the read with client reads, or a burst of no-op proposals would delay WAL writes. After an
			// error, own is empty and so supersedes nothing.
			own, _ = s.ReadForCall(incoming.Key, run.Now().Add(s.life.MaxRequest))
		}
		s.dropSupersededNoOps(epoch, incoming, own)
	})
}

// dropSupersededNoOps stores the merge of incoming and own, without the no-op proposals that own has superseded. It
// does nothing if there are none, or if the horizon has moved since own was read.
func (s *Store) dropSupersededNoOps(epoch uint64, incoming replica.KeyRecord, own LocalRecord) {
	merged, dropped := paxos.WithoutReplaced(incoming.Record, own.Record)
	if !dropped {
		return
	}
	w := &Write{
		Records: []replica.KeyRecord{{Key: incoming.Key, Record: merged}},
		Epoch:   epoch,
		Origin:  Background,
		Source:  replica.Exchanged,
	}
	w.Valid = func(p int) bool { return s.Horizons.At(p).Recorded == own.Horizon.Stamp }
	_ = s.TakeAndWait(w)
}

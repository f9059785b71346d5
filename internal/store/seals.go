package store

import (
	"bytes"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
)

// maxNoOpChecks bounds the goroutines of checkNoOpProposals. Beyond it a seal goes unchecked.
const maxNoOpChecks = 256

// checkNoOpProposals compares an arriving record with this node's copy, before the two are joined. If that copy has replaced
// a value which the record has sealed, a second write takes the seal away (rule: missed-seal). It is a write of its
// own because the same records must give the same bytes in any order (I2).
//
// checkNoOpProposals never blocks, so a read from the disk may come too late, and on a swamped disk it often does. The value then stays as a sibling.
func (s *Store) checkNoOpProposals(epoch uint64, r *replica.KeyRecord) {
	if !paxos.HasSeal(&r.Record) {
		return
	}
	var own Copy
	inMemory := s.Peek(r.Key, func(c Copy) {
		if c.Causal { // A plain record has no history that could tell what it has replaced.
			own = c
			own.Value = bytes.Clone(c.Value)
		}
	})
	if inMemory && !own.Causal {
		return
	}
	incoming := *r
	incoming.Key, incoming.Value = bytes.Clone(r.Key), bytes.Clone(r.Value)
	s.noOpChecks.Run(func() {
		if !inMemory {
			// The read takes its turn with those of callers, or a burst of seals would fill the disk's queue before the log.
			// After an error the copy has no record, and so has replaced nothing.
			own, _ = s.ReadForCall(incoming.Key, run.Now().Add(s.life.MaxRequest))
		}
		s.dropSupersededNoOps(epoch, incoming, own)
	})
}

// dropSupersededNoOps stores the join of a record and this node's copy without the seals that the copy has replaced, if
// there are any. It stores nothing if the horizon has moved since the copy was read.
func (s *Store) dropSupersededNoOps(epoch uint64, incoming replica.KeyRecord, own Copy) {
	merged, dropped := paxos.WithoutReplaced(incoming.Record, own.Record)
	if !dropped {
		return
	}
	w := &Write{Records: []replica.KeyRecord{{Key: incoming.Key, Record: merged}}, Epoch: epoch, Origin: Background, Source: replica.Exchanged}
	w.Valid = func(p int) bool { return s.Horizons.At(p).Recorded == own.Horizon.Stamp }
	_ = s.TakeAndWait(w)
}

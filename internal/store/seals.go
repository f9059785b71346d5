package store

import (
	"bytes"

	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
)

// checkSeals compares an arriving record with this node's copy, before the two are joined. If that copy has replaced
// a value which the record has sealed, a second write takes the seal away (rule: missed-seal). It is a write of its
// own because the same records must give the same bytes in any order (I2). checkSeals never blocks.
func (s *Store) checkSeals(epoch uint64, r *replica.KeyRecord) {
	if !paxos.HasSeal(&r.Record) {
		return
	}
	key, sealed := bytes.Clone(r.Key), r.Record
	sealed.Value = bytes.Clone(r.Value)
	compare := func(own Copy) {
		joined, dropped := paxos.WithoutReplaced(sealed, own.Record)
		if dropped {
			s.Go(func() { s.putBack(epoch, replica.KeyRecord{Key: key, Record: joined}, own.Horizon.Stamp) })
		}
	}
	inMemory := s.Peek(key, compare)
	if inMemory {
		return
	}
	s.Go(func() {
		own, _ := s.Read(key) // After an error the copy has no record, and so has replaced nothing.
		compare(own)
	})
}

// putBack stores a record that was made from this node's copy, unless the horizon has moved since that was read.
// If it fails, the sealed value stays as a sibling until a later write replaces it.
func (s *Store) putBack(epoch uint64, r replica.KeyRecord, horizon uint64) {
	w := &Write{Records: []replica.KeyRecord{r}, Epoch: epoch, Origin: Background, Source: replica.Exchanged}
	w.Valid = func(p int) bool { return s.Horizons.At(p).Recorded == horizon }
	_ = s.TakeAndWait(w)
}

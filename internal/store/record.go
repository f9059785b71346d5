package store

import (
	"bytes"
	"cmp"

	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/lsm"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// ToLSMRecord converts r to an lsm.Record that shares its key and value. It returns an error if a causal value
// cannot be decoded.
func ToLSMRecord(r *replica.KeyRecord) (rec lsm.Record, err error) {
	// Setting the fields one by one saves every write two copies of the struct.
	rec.Token = lsm.Token(r.Key)
	rec.Key = r.Key
	rec.Min = r.Dot
	rec.Max = r.Dot
	rec.Kind = lsm.Value
	rec.Deadline = r.Deadline
	rec.Value = r.Value
	switch {
	case r.Causal:
		rec.Kind = lsm.Causal
		rec.Min, rec.Max, err = vclock.EncodedDots(r.Value)
	case r.Tombstone:
		rec.Kind = lsm.Tombstone
	}
	return rec, err
}

// ToReplicaRecord converts an lsm.Record to a replica.Record that shares its value.
func ToReplicaRecord(rec lsm.Record) replica.Record {
	return replica.Record{
		Dot:       rec.Max,
		Causal:    rec.Kind == lsm.Causal,
		Tombstone: rec.Kind == lsm.Tombstone,
		Deadline:  rec.Deadline,
		Value:     rec.Value,
	}
}

// FillReplicaRecord is like ToReplicaRecord, but fills in dst, which must be zero. That saves scans from copying both
// structs for each key.
func FillReplicaRecord(dst *replica.Record, rec *lsm.Record) {
	dst.Dot = rec.Max
	dst.Causal = rec.Kind == lsm.Causal
	dst.Tombstone = rec.Kind == lsm.Tombstone
	dst.Deadline = rec.Deadline
	dst.Value = rec.Value
}

// CloneValue copies a value into memory of just its size. The copy is never nil.
func CloneValue(value []byte) []byte {
	// The compiler skips zeroing the new slice when make is directly followed by copy.
	clone := make([]byte, len(value))
	copy(clone, value)
	return clone
}

// OldestSiblingTimestamp returns the timestamp of the oldest sibling in r. It fails if r cannot be decoded.
func OldestSiblingTimestamp(r *replica.KeyRecord) (uint64, error) {
	rec, err := ToLSMRecord(r)
	return rec.Min.Stamp, err
}

// CompareKeys compares two keys in the order of a scan.
func CompareKeys(a, b []byte) int {
	return cmp.Or(cmp.Compare(lsm.Token(a), lsm.Token(b)), bytes.Compare(a, b))
}

// SetExpiredValueCutoff lets the engine discard the contents of values that expired before the given Unix time in
// milliseconds. With 0, the initial value, it discards none (rule: deadline-stays).
func (s *Store) SetExpiredValueCutoff(millis int64) { s.expiredBefore.Store(millis) }

// paxosHeaderLen returns the length of the Paxos header at the start of r's value, or 0 if there is none. The
// engine keeps this header when it discards the rest of an expired value, because proposers learn from it whether
// their writes took effect.
func paxosHeaderLen(r *lsm.Record) int {
	s := vclock.Sibling{Dot: r.Max, Deadline: r.Deadline, Value: r.Value}
	return len(r.Value) - len(paxos.ToClientSibling(s).Value)
}

package owner

import (
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// OpScanKeys is a scan whose records are abridged. Versions up to 0.5.0 have no handler for it.
//
//	detail 1 | replica.ScanRequest
const OpScanKeys replica.Op = 37

// A Detail says how much of the values a scan needs. The numbers are those of OpScanKeys.
type Detail uint8

const (
	// Values are needed whole.
	Values Detail = iota
	// States are needed, which are the values of counters, sets and maps, but no other values.
	States
	// Keys are needed, with their versions and expiries.
	Keys
)

// Abridge gives a record that shows the same key, version, expiry and number of siblings as r, but has only the first
// byte of each value that is not needed. That byte tells it from an empty value, which merges with a state.
//
// Owners that agree have the same abridged record, and to abridge it again changes nothing. It must never be
// stored, since it has the dot of the whole one. It may share memory with r.
func (d Detail) Abridge(r replica.Record) replica.Record {
	if d == Values {
		return r
	}
	if !r.Causal {
		r.Value = abridgedValue(vclock.Sibling{Dot: r.Dot, Deadline: r.Deadline, Value: r.Value}, d == States)
		return r
	}
	set, err := r.Set()
	if err != nil {
		return r // Its reader reports the damage.
	}
	// A state beside other siblings tells which of them it has taken in, and whether they merge.
	keepStates := d == States || len(set.Siblings) > 1
	for i, s := range set.Siblings {
		set.Siblings[i].Value = abridgedValue(s, keepStates)
	}
	r.Value = vclock.AppendSet(nil, set)
	return r
}

// abridgedValue keeps the header of a strong write, which has the version.
func abridgedValue(s vclock.Sibling, keepStates bool) []byte {
	shown := paxos.Shown(s).Value
	if len(shown) == 0 || keepStates && crdt.Encoded(shown) {
		return s.Value
	}
	header := len(s.Value) - len(shown)
	return s.Value[:header+1]
}

// decodeScan decodes the request of any operation that reads a page.
func decodeScan(op replica.Op, b []byte) (replica.ScanRequest, Detail, error) {
	detail := Values
	if op == OpScanKeys {
		if len(b) == 0 || Detail(b[0]) > Keys {
			return replica.ScanRequest{}, Values, replica.ErrMalformed
		}
		detail, b = Detail(b[0]), b[1:]
	}
	q, err := replica.DecodeScan(b)
	return q, detail, err
}

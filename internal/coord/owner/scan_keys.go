package owner

import (
	"example.com/kvstore/crdt"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/paxos"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// OpScanKeys is a scan whose records are abridged, or whose page is short. Versions up to 0.5.0 have no handler for it.
//
//	detail 1 | step 1 | replica.ScanRequest
const OpScanKeys replica.Op = 37

// A Form says what a page of a scan is to be like. The zero Form is a full page of whole values.
type Form struct {
	Detail Detail
	// Step shortens the page, after longer ones have not come in time.
	Step pace.Step
	// Short ends the page after shortPageValues live values. Versions up to 0.6.0 refuse it.
	Short bool
}

// shortFlag encodes Form.Short in the byte of the detail.
const shortFlag = 1 << 7

// Bytes is how many bytes of keys and values the page may have before its last record.
func (f Form) Bytes() int { return f.scaleLimit(PageBytes) }

func (f Form) scaleLimit(fullPageLimit int) int {
	_, size := f.Step.Shape(1, fullPageLimit, 1)
	return size
}

// Append encodes the beginning of an OpScanKeys.
func (f Form) Append(dst []byte) []byte {
	detail := byte(f.Detail)
	if f.Short {
		detail |= shortFlag
	}
	return append(dst, detail, byte(f.Step))
}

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
	if len(shown) == 0 || (keepStates && crdt.Encoded(shown)) {
		return s.Value
	}
	header := len(s.Value) - len(shown)
	return s.Value[:header+1]
}

// decodeScan decodes the request of any operation that reads a page.
func decodeScan(op replica.Op, b []byte) (replica.ScanRequest, Form, error) {
	var opts Form
	if op == OpScanKeys {
		if len(b) < 2 || Detail(b[0]&^shortFlag) > Keys {
			return replica.ScanRequest{}, opts, replica.ErrMalformed
		}
		opts = Form{Detail: Detail(b[0] &^ shortFlag), Step: pace.Step(b[1]), Short: b[0]&shortFlag != 0}
		b = b[2:]
	}
	q, err := replica.DecodeScan(b)
	return q, opts, err
}

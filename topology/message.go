package topology

import (
	"encoding/binary"
	"errors"
	"math"
)

// MaxMessageBytes bounds a message, and so an epoch.
const MaxMessageBytes = 8 << 20

// maxChainBytes is how much of the chain one message carries, but at least one epoch.
const maxChainBytes = 512 << 10

const (
	messageVersion = 1
	minEpochBytes  = 64
)

// Kinds of messages. Append only; unknown ones are ignored.
const (
	kindJoin     = iota + 1 // to a member: let me in
	kindRefused             // to a joiner: no, and why
	kindFetch               // send me the chain after epoch slot
	kindChain               // epochs in order
	kindProbe               // would you promise for a join?
	kindProbed              // whether this member has data
	kindPrepare             // phase 1
	kindPromise             //
	kindReject              // of either phase: a higher ballot, or data
	kindAccept              // phase 2
	kindAccepted            //
	kindRollCall            // before the first epoch: who is at this address?
	kindPresent             // the answer

	kindAcceptDelta // an accept, with a delta from the epoch before slot
	kindChainDelta  // the newest epoch, as a delta from epoch slot
)

// A message is what agents send each other.
//
//	version 1 | kind 1 | cluster 16 | epoch 8 | id string | address string | UID 8 | slot 8 | ballot 16 | by kind:
//	join: cluster name, zone, data centre: strings; weight 8    refused: code 1, text string
//	chain: blobs         probed: data 1     prepare: join 1
//	promise: accepted ballot 16, value blob      reject: promised ballot 16, data 1      accept: value blob
//	call: cluster name, address called: strings      deltas: blob, see encodeDelta
//	present: as join; address called string, Expect 8, partitions 8, N 8, sloppy 1, knows of a cluster 1
//
// A join, a prepare and a present may go on with a byte 1 if the sender reads epochs of format 2,
// with a second one for format 3, and a third for format 4. A present then ends with a policy, as in an epoch.
// Bytes beyond these are left to later versions.
type message struct {
	kind    byte
	cluster [16]byte // zero from a joiner
	epoch   uint64   // newest epoch that the sender knows
	from    Member   // Node beyond ID in join and present only
	slot    uint64   // epoch to be decided; for a fetch the last one known
	ballot  ballot

	name   string   // join, call, present
	code   byte     // refused
	text   string   // refused; call and present: the address called
	epochs [][]byte // chain
	flag   bool     // probed and reject: has data; prepare: for a join; present: knows of a cluster
	other  ballot   // promise: accepted; reject: promised
	value  []byte   // promise, accept, deltas
	terms  Terms    // present

	format2, format3, format4 bool // see carriesFormat
}

func (m *message) carriesFormat() bool {
	return m.kind == kindJoin || m.kind == kindPrepare || m.kind == kindPresent
}

// setFormat has the message say that its sender reads a format, if it is of a kind that tells.
func (m *message) setFormat(format int) {
	if m.carriesFormat() {
		m.format2 = format >= 2
		m.format3 = format >= 3
		m.format4 = format >= 4
	}
}

// format is the highest that the sender says it reads.
func (m *message) format() int {
	switch {
	case m.format4:
		return 4
	case m.format3:
		return 3
	case m.format2:
		return 2
	}
	return 1
}

func (m *message) encode() []byte {
	b := append([]byte{messageVersion, m.kind}, m.cluster[:]...)
	b = binary.LittleEndian.AppendUint64(b, m.epoch)
	b = appendString(b, m.from.ID)
	b = appendString(b, m.from.Addr)
	b = binary.LittleEndian.AppendUint64(b, m.from.UID)
	b = binary.LittleEndian.AppendUint64(b, m.slot)
	b = appendBallot(b, m.ballot)
	switch m.kind {
	case kindRollCall:
		b = appendString(appendString(b, m.name), m.text)
	case kindJoin, kindPresent:
		b = appendString(b, m.name)
		b = appendString(b, m.from.Zone)
		b = appendString(b, m.from.DataCenter)
		b = binary.LittleEndian.AppendUint64(b, math.Float64bits(m.from.Weight))
		if m.kind == kindPresent {
			b = appendString(b, m.text)
			for _, n := range []int{m.terms.Expect, m.terms.Partitions, m.terms.N} {
				b = binary.LittleEndian.AppendUint64(b, uint64(n))
			}
			b = appendFlag(appendFlag(b, m.terms.Sloppy), m.flag)
		}
	case kindRefused:
		b = appendString(append(b, m.code), m.text[:min(len(m.text), 255)])
	case kindChain:
		for _, e := range m.epochs {
			b = appendBlob(b, e)
		}
	case kindProbed, kindPrepare:
		b = appendFlag(b, m.flag)
	case kindPromise:
		b = appendBlob(appendBallot(b, m.other), m.value)
	case kindReject:
		b = appendFlag(appendBallot(b, m.other), m.flag)
	case kindAccept, kindAcceptDelta, kindChainDelta:
		b = appendBlob(b, m.value)
	}
	for range m.format() - 1 {
		b = append(b, 1)
	}
	if m.format4 && m.kind == kindPresent {
		b = appendPolicy(b, m.terms.Policy)
		if m.terms.Source != 0 {
			b = binary.LittleEndian.AppendUint64(b, m.terms.Source)
		}
	}
	return b
}

// OnlyLearns reports whether a message asks for agreed epochs or carries them, and so has no part
// in agreeing one.
func OnlyLearns(msg []byte) bool {
	return len(msg) > 1 && msg[0] == messageVersion && (msg[1] == kindFetch || msg[1] == kindChain || msg[1] == kindChainDelta)
}

var errMessage = errors.New("topology: not a message of this version")

// decodeMessage decodes b; epochs and value alias it.
func decodeMessage(b []byte) (*message, error) {
	r := &reader{rest: b}
	if len(b) > MaxMessageBytes || r.byte() != messageVersion {
		return nil, errMessage
	}
	m := &message{kind: r.byte()}
	copy(m.cluster[:], r.bytes(16))
	m.epoch = r.uint64()
	m.from.ID = r.string()
	m.from.Addr = r.string()
	m.from.UID = r.uint64()
	m.slot = r.uint64()
	m.ballot = r.ballot()
	switch m.kind {
	case kindRollCall:
		m.name, m.text = r.string(), r.string()
	case kindJoin, kindPresent:
		m.name = r.string()
		m.from.Zone = r.string()
		m.from.DataCenter = r.string()
		m.from.Weight = math.Float64frombits(r.uint64())
		if m.kind == kindPresent {
			m.text = r.string()
			m.terms = Terms{Expect: int(r.uint64()), Partitions: int(r.uint64()), N: int(r.uint64()), Sloppy: r.byte() == 1}
			m.flag = r.byte() == 1
		}
	case kindRefused:
		m.code, m.text = r.byte(), r.string()
	case kindChain:
		for len(r.rest) > 0 {
			e := r.blob()
			if len(e) < minEpochBytes { // keeps memory in proportion to the message
				return nil, errMessage
			}
			m.epochs = append(m.epochs, e)
		}
	case kindProbed, kindPrepare:
		m.flag = r.byte() == 1
	case kindPromise:
		m.other, m.value = r.ballot(), r.blob()
	case kindReject:
		m.other, m.flag = r.ballot(), r.byte() == 1
	case kindAccept, kindAcceptDelta, kindChainDelta:
		m.value = r.blob()
	}
	m.format2 = m.carriesFormat() && len(r.rest) > 0 && r.byte() == 1
	m.format3 = m.format2 && len(r.rest) > 0 && r.byte() == 1
	m.format4 = m.format3 && len(r.rest) > 0 && r.byte() == 1
	if m.format4 && m.kind == kindPresent {
		m.terms.Policy = r.policy()
		if len(r.rest) >= 8 {
			m.terms.Source = r.uint64()
		}
	}
	if r.bad || m.from.ID == "" || m.from.UID == 0 {
		return nil, errMessage
	}
	return m, nil
}

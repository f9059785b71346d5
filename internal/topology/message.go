package topology

import (
	"encoding/binary"
	"errors"
	"math"
)

// MaxMessageBytes is the maximum size of a message, and therefore of an epoch.
const MaxMessageBytes = 8 << 20

// maxChainBytes limits the total size of the epochs in one message. A single larger epoch is sent on its own.
const maxChainBytes = 512 << 10

const (
	messageVersion = 1
	minEpochBytes  = 64
)

// These are the message kinds. New kinds may only be appended. Receivers ignore unknown kinds.
const (
	// kindJoin asks a member to admit the sender.
	kindJoin = iota + 1
	// kindRefused refuses a join and gives the reason.
	kindRefused
	// kindFetch requests the epochs with numbers above message.slot.
	kindFetch
	// kindChain carries agreed epochs, in order.
	kindChain
	// kindProbe asks whether a member has data, before a join is proposed.
	kindProbe
	// kindProbeReply is the reply to kindProbe.
	kindProbeReply
	// kindPrepare and kindPromise are the request and reply of Paxos phase 1.
	kindPrepare
	kindPromise
	// kindReject rejects a Paxos request. Either the member has promised a higher ballot, or it has data and the
	// proposed join requires an empty cluster.
	kindReject
	// kindAccept and kindAccepted are the request and reply of Paxos phase 2.
	kindAccept
	kindAccepted
	// kindRollCall asks, during bootstrap, which node listens at an address.
	kindRollCall
	// kindRollCallReply is the reply to kindRollCall.
	kindRollCallReply

	// kindAcceptDelta is like kindAccept, but encodes the epoch as a delta from its predecessor.
	kindAcceptDelta
	// kindChainDelta carries the newest epoch as a delta from the epoch numbered message.slot.
	kindChainDelta
)

// A message is the decoded form of a request or reply between agents. The encoding is, with sizes in bytes:
//
//	version 1 | kind 1 | cluster 16 | epoch 8 | id string | address string | UID 8 | slot 8 | ballot 16 | body
//
// The body depends on the kind:
//
//	join             cluster name string | zone string | data centre string | weight 8
//	refused          code 1 | text string
//	chain            one blob per epoch
//	probe reply      has data 1
//	prepare          is a join 1
//	promise          accepted ballot 16 | value blob
//	reject           promised ballot 16 | has data 1
//	accept           value blob
//	accept delta     blob, see encodeDelta
//	chain delta      blob, see encodeDelta
//	roll call        cluster name string | polled address string
//	roll call reply  as join | polled address string | Expect 8 | partitions 8 | N 8 | sloppy 1 | knows a cluster 1
//
// A join, prepare or roll call reply then has the bytes of formatsRead. A roll call reply continues with a policy,
// encoded as in an epoch, and then Terms.Source (8 bytes) unless that is 0. Further bytes are reserved for later
// versions.
type message struct {
	kind byte
	// cluster is the sender's cluster ID, or zero if the sender has not joined yet.
	cluster [16]byte
	// epoch is the newest epoch that the sender knows.
	epoch uint64
	// from is the sender. Only kindJoin and kindRollCallReply carry its zone, data centre and weight.
	from Member
	// slot is the number of the epoch being decided. In kindFetch it is the last epoch that the sender has.
	slot   uint64
	ballot ballot

	// name is the cluster name in kindJoin, kindRollCall and kindRollCallReply.
	name string
	// code identifies the error in kindRefused.
	code byte
	// text is the error detail in kindRefused. In kindRollCall and its reply, it is the address to which the
	// request was sent.
	text string
	// epochs holds the encoded epochs in kindChain.
	epochs [][]byte
	// flag has a meaning that depends on the kind of message:
	//   - In kindProbeReply and kindReject, the sender has data.
	//   - In kindPrepare, a node is joining an empty cluster. The receiver must block reads and writes to keep it
	//     empty.
	//   - In kindRollCallReply, the sender knows of an existing cluster.
	flag bool
	// acceptorBallot is the accepted ballot in kindPromise, and the promised ballot in kindReject.
	acceptorBallot ballot
	// value is the encoded epoch in kindPromise and kindAccept. In kindAcceptDelta and kindChainDelta, it holds
	// only the changes from an earlier epoch.
	value []byte
	// terms holds the sender's bootstrap settings in kindRollCallReply.
	terms Terms
}

// formatsRead says that the sender reads the epoch formats 2, 3 and 4. Release 0.11.0 requires it.
const formatsRead = "\x01\x01\x01"

func (m *message) listsFormats() bool {
	return m.kind == kindJoin || m.kind == kindPrepare || m.kind == kindRollCallReply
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
	case kindJoin, kindRollCallReply:
		b = appendString(b, m.name)
		b = appendString(b, m.from.Zone)
		b = appendString(b, m.from.DataCenter)
		b = binary.LittleEndian.AppendUint64(b, math.Float64bits(m.from.Weight))
		if m.kind == kindRollCallReply {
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
	case kindProbeReply, kindPrepare:
		b = appendFlag(b, m.flag)
	case kindPromise:
		b = appendBlob(appendBallot(b, m.acceptorBallot), m.value)
	case kindReject:
		b = appendFlag(appendBallot(b, m.acceptorBallot), m.flag)
	case kindAccept, kindAcceptDelta, kindChainDelta:
		b = appendBlob(b, m.value)
	}
	if m.listsFormats() {
		b = append(b, formatsRead...)
	}
	if m.kind == kindRollCallReply {
		b = appendPolicy(b, m.terms.Policy)
		if m.terms.Source != 0 {
			b = binary.LittleEndian.AppendUint64(b, m.terms.Source)
		}
	}
	return b
}

// OnlyLearns reports whether msg merely requests or delivers epochs that are already decided.
func OnlyLearns(msg []byte) (isEpochTransfer bool) {
	return len(msg) > 1 && msg[0] == messageVersion && (msg[1] == kindFetch || msg[1] == kindChain || msg[1] == kindChainDelta)
}

var errMalformedMessage = errors.New("topology: not a message of this version")

// decodeMessage decodes b. The epochs and value fields of the result alias b.
func decodeMessage(b []byte) (*message, error) {
	r := &reader{rest: b}
	if len(b) > MaxMessageBytes || r.byte() != messageVersion {
		return nil, errMalformedMessage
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
		m.name = r.string()
		m.text = r.string()
	case kindJoin, kindRollCallReply:
		m.name = r.string()
		m.from.Zone = r.string()
		m.from.DataCenter = r.string()
		m.from.Weight = math.Float64frombits(r.uint64())
		if m.kind == kindRollCallReply {
			m.text = r.string()
			m.terms = Terms{Expect: int(r.uint64()), Partitions: int(r.uint64()), N: int(r.uint64()), Sloppy: r.byte() == 1}
			m.flag = r.byte() == 1
		}
	case kindRefused:
		m.code = r.byte()
		m.text = r.string()
	case kindChain:
		for len(r.rest) > 0 {
			e := r.blob()
			if len(e) < minEpochBytes {
				// No valid epoch is this short. Without this check, a message full of empty entries would decode to
				// a slice many times its own size.
				return nil, errMalformedMessage
			}
			m.epochs = append(m.epochs, e)
		}
	case kindProbeReply, kindPrepare:
		m.flag = r.byte() == 1
	case kindPromise:
		m.acceptorBallot = r.ballot()
		m.value = r.blob()
	case kindReject:
		m.acceptorBallot = r.ballot()
		m.flag = r.byte() == 1
	case kindAccept, kindAcceptDelta, kindChainDelta:
		m.value = r.blob()
	}
	if m.listsFormats() && string(r.bytes(uint64(len(formatsRead)))) != formatsRead {
		return nil, errMalformedMessage
	}
	if m.kind == kindRollCallReply {
		m.terms.Policy = r.policy()
		if len(r.rest) >= 8 {
			m.terms.Source = r.uint64()
		}
	}
	if r.bad || m.from.ID == "" || m.from.UID == 0 {
		return nil, errMalformedMessage
	}
	return m, nil
}

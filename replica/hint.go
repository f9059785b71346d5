package replica

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"
)

// A Hint is a write that one owner missed, kept by another node until the owner
// has it.
type Hint struct {
	// Target is the UID of the owner that missed the write.
	Target uint64
	// Epoch is the epoch in which the write was acknowledged.
	Epoch uint64
	// Sloppy is set if the hint counted as the missing owner's acknowledgement in a sloppy quorum.
	Sloppy bool
	KeyRecord
}

// These are the key prefixes under which a node stores hints, and the marks that record dropped hints. The keys are
// in the system key space, apart from user data.
const (
	HintPrefix = "hint/"
	MarkPrefix = "mark/"

	hintKeyPrefixSize = len(HintPrefix) + 16 + 1
	hintHeaderSize    = 8 + 1
)

// StoreKey returns the hint's key in the system key space. There is one key per target and user key, so repeated
// writes to a key collapse into one hint. The key has this form:
//
//	"hint/" | target, 16 hexadecimal digits | "/" | key
func (h *Hint) StoreKey() []byte {
	var target [8]byte
	binary.BigEndian.PutUint64(target[:], h.Target)
	b := append(make([]byte, 0, hintKeyPrefixSize+len(h.Key)), HintPrefix...)
	return append(append(hex.AppendEncode(b, target[:]), '/'), h.Key...)
}

// StoreValue returns the encoded hint that is stored under StoreKey. The encoding is, with sizes in bytes:
//
//	epoch 8 | sloppy 1 | flags 1 | stamp 8 | actor 8 | deadline 8 | value (the rest)
func (h *Hint) StoreValue() []byte {
	b := binary.LittleEndian.AppendUint64(make([]byte, 0, hintHeaderSize+recordHeaderSize+len(h.Value)), h.Epoch)
	b = append(b, boolByte(h.Sloppy))
	return append(appendRecordHeader(b, h.Record), h.Value...)
}

// DecodeHint decodes the results of StoreKey and StoreValue. The hint aliases both arguments.
func DecodeHint(key, value []byte) (Hint, error) {
	target, rest, ok := cutPrefixAndTargetUID(key, HintPrefix)
	if !ok || len(rest) == 0 || len(value) < hintHeaderSize || value[8] > 1 {
		return Hint{}, ErrMalformed
	}
	h := Hint{Target: target, Epoch: binary.LittleEndian.Uint64(value), Sloppy: value[8] == 1}
	h.Key = rest
	var err error
	if h.Record, err = decodeRecord(value[hintHeaderSize:]); err == nil && !h.Found() {
		err = ErrMalformed
	}
	return h, err
}

// A Mark, or dirty mark, records that hints for a partition were dropped for lack of space. The node that missed
// the writes must repair that partition by anti-entropy.
type Mark struct {
	Target    uint64
	Partition uint32
}

// StoreKey returns the system key under which this dirty mark is stored, with an empty value. The key has this
// form:
//
//	"mark/" | target, 16 hexadecimal digits | "/" | partition, 5 decimal digits
func (m Mark) StoreKey() []byte {
	return fmt.Appendf(nil, "%s%016x/%05d", MarkPrefix, m.Target, m.Partition)
}

// DecodeMark parses a key that was returned by Mark.StoreKey.
func DecodeMark(dirtyMarkKey []byte) (Mark, error) {
	target, rest, ok := cutPrefixAndTargetUID(dirtyMarkKey, MarkPrefix)
	p, err := strconv.ParseUint(string(rest), 10, 32)
	if !ok || err != nil {
		return Mark{}, ErrMalformed
	}
	return Mark{target, uint32(p)}, nil
}

// cutPrefixAndTargetUID parses the prefix and target UID at the start of key, and returns the rest of the key.
func cutPrefixAndTargetUID(key []byte, prefix string) (target uint64, rest []byte, ok bool) {
	if len(key) < hintKeyPrefixSize || !strings.HasPrefix(string(key[:len(prefix)]), prefix) || key[hintKeyPrefixSize-1] != '/' {
		return 0, nil, false
	}
	target, err := strconv.ParseUint(string(key[len(prefix):hintKeyPrefixSize-1]), 16, 64)
	return target, key[hintKeyPrefixSize:], err == nil
}

// A HintRequest asks a fallback node to store one write as a hint for each of Targets. The encoding is, with sizes
// in bytes:
//
//	target count 1, plus 128 if Sloppy is set | target 8 … | write request
type HintRequest struct {
	Targets []uint64
	// Sloppy is set for a sloppy-quorum write, in which each stored hint counts as one owner's acknowledgement.
	Sloppy bool
	Request
}

const flagSloppyHint = 128

// AppendHead encodes the request up to the value, which the caller sends after it.
func (q *HintRequest) AppendHead(dst []byte) []byte {
	head := byte(len(q.Targets))
	if q.Sloppy {
		head |= flagSloppyHint
	}
	dst = append(dst, head)
	dst = appendUint64s(dst, q.Targets...)
	return q.AppendWriteHead(dst)
}

// DecodeHintRequest decodes a HintRequest. Key and value alias b.
func DecodeHintRequest(b []byte) (HintRequest, error) {
	if len(b) == 0 {
		return HintRequest{}, ErrMalformed
	}
	q := HintRequest{Sloppy: b[0]&flagSloppyHint != 0}
	n := int(b[0] &^ flagSloppyHint)
	if n == 0 || n > MaxOwners || len(b) < 1+8*n {
		return HintRequest{}, ErrMalformed
	}
	for b = b[1:]; len(q.Targets) < n; b = b[8:] {
		q.Targets = append(q.Targets, binary.LittleEndian.Uint64(b))
	}
	var err error
	q.Request, err = DecodeWrite(b)
	return q, err
}

// A Needs is a repair request. It tells an owner which partitions need anti-entropy because their hints were
// dropped. The encoding is, with sizes in bytes:
//
//	to 8 | epoch 8 | stamp 8 | partition 4 …
type Needs struct {
	// To, Epoch and Stamp are the receiver's UID and the sender's epoch and clock, as in [Request].
	To, Epoch, Stamp uint64
	Partitions       []uint32
}

// Append encodes the message.
func (n *Needs) Append(dst []byte) []byte {
	dst = appendUint64s(dst, n.To, n.Epoch, n.Stamp)
	for _, p := range n.Partitions {
		dst = binary.LittleEndian.AppendUint32(dst, p)
	}
	return dst
}

// DecodeNeeds decodes the output of Needs.Append.
func DecodeNeeds(encodedRepairRequest []byte) (Needs, error) {
	if len(encodedRepairRequest) < 28 || len(encodedRepairRequest)%4 != 0 {
		return Needs{}, ErrMalformed
	}
	n := Needs{To: binary.LittleEndian.Uint64(encodedRepairRequest), Epoch: binary.LittleEndian.Uint64(encodedRepairRequest[8:]), Stamp: binary.LittleEndian.Uint64(encodedRepairRequest[16:])}
	for encodedRepairRequest = encodedRepairRequest[24:]; len(encodedRepairRequest) > 0; encodedRepairRequest = encodedRepairRequest[4:] {
		n.Partitions = append(n.Partitions, binary.LittleEndian.Uint32(encodedRepairRequest))
	}
	return n, nil
}

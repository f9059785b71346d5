package merkle

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
)

// These constants limit the size of messages. Typical replies are far smaller.
const (
	// MaxItems is the maximum number of inner nodes, leaves or parts of a leaf in one request.
	MaxItems = 4096

	// MaxRequestBytes is the maximum size of a request: a header, a range, and up to 4 bytes per item.
	MaxRequestBytes = shapeBytes + 16 + 1 + 2*binary.MaxVarintLen32 + 16 + 4*MaxItems

	// MaxReplyBytes is the maximum size of a reply from [Tree.Answer].
	MaxReplyBytes = 256 << 10

	// MaxEntries is the maximum number of records that a reply lists for one leaf. For a larger leaf, the reply
	// divides the records into [Slices] parts and holds one digest per part.
	MaxEntries = 12 << 10
)

// A diffRequest asks a peer for a piece of its Merkle tree. It begins with the tree's shape and the salt for
// digests. A request for the children of inner nodes or the records of leaves is encoded as follows, with sizes in
// bytes:
//
//	shape 17 | salt 16 | level 1 | indexes of the nodes or leaves
//
// A leaf with too many records for one reply is requested in parts. Its records are divided by their salted
// digests, and span is the range of digests to divide:
//
//	shape 17 | salt 16 | 0xff | leaf 4 | span 16 | indexes of the parts
//
// The indexes are encoded as uvarints: the count (1 to MaxItems), the first index, and for each later index its
// distance from the previous index minus one.
type diffRequest struct {
	shape Shape
	salt  Salt
	// level is the tree level of the requested nodes. The special value sliceLevel requests parts of a leaf that
	// has too many records for one reply.
	level   int
	leaf    uint32
	span    Range
	indexes []uint32
}

const sliceLevel = 0xff

func (q *diffRequest) append(dst []byte) []byte {
	dst = q.shape.Append(dst)
	dst = append(dst, q.salt[:]...)
	dst = append(dst, byte(q.level))
	if q.level == sliceLevel {
		dst = binary.BigEndian.AppendUint32(dst, q.leaf)
		dst = binary.BigEndian.AppendUint64(dst, q.span.Lo)
		dst = binary.BigEndian.AppendUint64(dst, q.span.Hi)
	}
	dst = binary.AppendUvarint(dst, uint64(len(q.indexes)))
	next := uint32(0)
	for _, i := range q.indexes {
		dst = binary.AppendUvarint(dst, uint64(i-next))
		next = i + 1
	}
	return dst
}

func decodeRequest(data []byte) (q diffRequest, err error) {
	if len(data) > MaxRequestBytes {
		return q, fmt.Errorf("%w: request of %d bytes", ErrMalformed, len(data))
	}
	if q.shape, data, err = DecodeShape(data); err != nil {
		return q, err
	}
	if len(data) <= len(q.salt) {
		return q, fmt.Errorf("%w: request ends in its salt", ErrMalformed)
	}
	q.salt = Salt(data)
	data = data[len(q.salt):]
	q.level = int(data[0])
	data = data[1:]
	var nodes uint64
	switch {
	case q.level <= int(q.shape.Depth):
		nodes = nodesAt(q.level)
	case q.level == sliceLevel && len(data) >= 20:
		q.leaf = binary.BigEndian.Uint32(data)
		q.span = Range{binary.BigEndian.Uint64(data[4:]), binary.BigEndian.Uint64(data[12:])}
		data = data[20:]
		if uint64(q.leaf) < q.shape.leafCount() && q.span.Lo <= q.span.Hi {
			nodes = leafPartCount(q.span)
		}
	}
	if nodes == 0 {
		return q, fmt.Errorf("%w: request for level %d, leaf %d, shorts %x to %x", ErrMalformed, q.level, q.leaf, q.span.Lo, q.span.Hi)
	}
	q.indexes, err = decodeIndexes(data, nodes)
	return q, err
}

// decodeIndexes decodes a list of ascending indexes below limit, which must fill all of data.
func decodeIndexes(data []byte, limit uint64) ([]uint32, error) {
	count, n := binary.Uvarint(data)
	if n <= 0 || count == 0 || count > MaxItems || count > uint64(len(data)-n) {
		return nil, fmt.Errorf("%w: %d items in %d bytes", ErrMalformed, count, len(data))
	}
	data = data[n:]
	indexes := make([]uint32, count)
	next := uint64(0)
	for k := range indexes {
		gap, n := binary.Uvarint(data)
		if n <= 0 || gap >= limit || next+gap >= limit {
			return nil, fmt.Errorf("%w: item %d is not below %d", ErrMalformed, k, limit)
		}
		indexes[k] = uint32(next + gap)
		next = next + gap + 1
		data = data[n:]
	}
	if len(data) > 0 {
		return nil, fmt.Errorf("%w: %d bytes after the items", ErrMalformed, len(data))
	}
	return indexes, nil
}

// A reply answers the request's items in order, as many as fit but at least one. It does not repeat their indexes.
// All digests in it are salted and have 8 bytes. The reply contains:
//   - For each inner node, the digests of its 4 children.
//   - For each leaf, a list of its records.
//   - For parts of an oversized leaf, the number of parts answered as a uvarint, and one list of all their records.
//
// A list of n records is the uvarint 2*n, followed by each record's token and digest. The token is encoded as an
// offset from leaf.Lo, in tokenOffsetWidth bytes.
//
// If there are too many records to list, they are divided into 4096 parts. The list is then replaced by the uvarint
// 1, followed by the digest of each part. The layouts are, with sizes in bytes:
//
//	inner nodes    for each: 4 × digest 8
//	leaves         for each: list
//	parts          uvarint number of parts answered | list
//
//	list           uvarint 2*n | n × (token - leaf.Lo | digest 8)
//	list too long  uvarint 1   | 4096 × digest 8

// Answer appends the reply to request, at most [MaxReplyBytes] long, to dst. It returns [ErrMalformed] or
// [ErrShape] for an invalid request. If the request asks for records, Answer calls read and returns any error from
// it.
func (t *Tree) Answer(dst, request []byte, read Reader) ([]byte, error) {
	q, err := decodeRequest(request)
	if err != nil {
		return dst, err
	}
	if q.shape != t.shape {
		return dst, fmt.Errorf("%w: asked for %+v, have %+v", ErrShape, q.shape, t.shape)
	}
	if q.level < int(t.shape.Depth) {
		return t.appendNodesReply(dst, &q), nil
	}
	if read == nil {
		return dst, errors.New("merkle: asked for records: give Answer a Reader")
	}
	if q.level == sliceLevel {
		return t.appendLeafPartsReply(dst, &q, read)
	}
	return t.appendLeavesReply(dst, &q, read)
}

func (t *Tree) appendNodesReply(dst []byte, q *diffRequest) []byte {
	for _, i := range q.indexes {
		for _, child := range t.children(q.level, i) {
			dst = binary.BigEndian.AppendUint64(dst, q.salt.Short(child))
		}
	}
	return dst
}

func (t *Tree) appendLeavesReply(dst []byte, q *diffRequest, read Reader) ([]byte, error) {
	start := len(dst)
	for k, i := range q.indexes {
		s := selectWholeLeaf(t.shape.leafRange(i), q.salt)
		entries, parts, err := s.listRecords(read)
		if err != nil {
			return dst[:start], err
		}
		end := len(dst)
		dst = appendLeafContents(dst, &s, entries, parts)
		if k > 0 && len(dst)-start > MaxReplyBytes {
			return dst[:end], nil
		}
	}
	return dst, nil
}

func (t *Tree) appendLeafPartsReply(dst []byte, q *diffRequest, read Reader) ([]byte, error) {
	s := leafRecordSubset{leaf: t.shape.leafRange(q.leaf), salt: q.salt, span: q.span, indexes: q.indexes}
	entries, parts, err := s.listRecords(read)
	if err != nil {
		return dst, err
	}
	dst = binary.AppendUvarint(dst, uint64(len(s.indexes)))
	return appendLeafContents(dst, &s, entries, parts), nil
}

func appendLeafContents(dst []byte, s *leafRecordSubset, entries []recordFingerprint, parts *splitLeafDigests) []byte {
	if parts != nil {
		dst = append(dst, 1)
		for _, d := range parts.chains {
			dst = binary.BigEndian.AppendUint64(dst, s.salt.Short(d))
		}
		return dst
	}
	dst = binary.AppendUvarint(dst, 2*uint64(len(entries)))
	width := tokenOffsetWidth(s.leaf)
	var b [8]byte
	for _, e := range entries {
		binary.BigEndian.PutUint64(b[:], e.token-s.leaf.Lo)
		dst = append(dst, b[8-width:]...)
		dst = binary.BigEndian.AppendUint64(dst, e.saltedDigest)
	}
	return dst
}

// tokenOffsetWidth returns the number of bytes needed to encode a token as an offset into leaf.
func tokenOffsetWidth(leaf Range) int { return (bits.Len64(leaf.Hi-leaf.Lo) + 7) / 8 }

// decodeLeafContents decodes the peer's reply for one Merkle leaf from the start of data. It normally returns the
// requested records. If there were too many to list, the peer has divided them into parts, and decodeLeafContents
// returns the salted digest of each part instead.
func decodeLeafContents(data []byte, s *leafRecordSubset) (entries []recordFingerprint, parts []uint64, rest []byte, err error) {
	head, n := binary.Uvarint(data)
	data = data[max(n, 0):]
	width := tokenOffsetWidth(s.leaf)
	count := head / 2
	each := width + shortBytes
	if head&1 == 1 {
		count = Slices
		each = shortBytes
	}
	badHead := n <= 0 || (head&1 == 1 && head != 1)
	tooLong := count > max(MaxEntries, Slices) || count*uint64(each) > uint64(len(data))
	if badHead || tooLong {
		return nil, nil, nil, fmt.Errorf("%w: listing of %d in %d bytes", ErrMalformed, count, len(data))
	}
	body := data[:count*uint64(each)]
	rest = data[count*uint64(each):]
	if head == 1 {
		parts = make([]uint64, Slices)
		for i := range parts {
			parts[i] = binary.BigEndian.Uint64(body[i*each:])
		}
		return nil, parts, rest, nil
	}
	entries = make([]recordFingerprint, count)
	for i := range entries {
		var b [8]byte
		copy(b[8-width:], body[i*each:i*each+width])
		offset := binary.BigEndian.Uint64(b[:])
		e := recordFingerprint{s.leaf.Lo + offset, binary.BigEndian.Uint64(body[i*each+width:])}
		if offset > s.leaf.Hi-s.leaf.Lo || !s.contains(e.saltedDigest) {
			return nil, nil, nil, fmt.Errorf("%w: listing of tokens %x to %x has %x, short %x",
				ErrMalformed, s.leaf.Lo, s.leaf.Hi, e.token, e.saltedDigest)
		}
		entries[i] = e
	}
	return entries, nil, rest, nil
}

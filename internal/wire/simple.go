package wire

import (
	"encoding/binary"

	"example.com/kvstore/vclock"
)

// This file is a fast path for encoding and decoding "simple" results: a value from one last-writer-wins write,
// without an error. Most results of a scan or GetMany are simple. The fast path produces the same bytes as the
// general encoder.

const (
	// simpleResultHead is how a simple result begins: one byte that means "no error", and a flags byte that means
	// "found".
	simpleResultHead = "\x00\x01"
	// simpleVersionHead is how the encoded version of a last-writer-wins value begins: a length, a format byte and
	// an empty version vector. The write's timestamp and actor follow.
	simpleVersionHead = "\x12\x01\x00"
	// simpleVersionTail is how the encoded version of a last-writer-wins value ends. It encodes the field
	// Version.Own, which is zero in a simple result.
	simpleVersionTail  = "\x00\x00"
	simpleFloorAt      = len(simpleVersionHead)
	simpleTailAt       = simpleFloorAt + 16
	simpleVersionBytes = simpleTailAt + len(simpleVersionTail)
)

func (it *Item) isSinglePlainValue() bool {
	return it.Found && !it.Conflicted && len(it.Siblings) == 0 && len(it.Version.Past.V) == 0 && it.Version.Own == vclock.Dot{}
}

func appendSimpleResult(b []byte, it *Item) []byte {
	b = append(b, simpleResultHead...)
	b = appendBytes(b, it.Key)
	b = append(b, simpleVersionHead...)
	b = binary.BigEndian.AppendUint64(b, it.Version.Past.Floor.Stamp)
	b = binary.BigEndian.AppendUint64(b, it.Version.Past.Floor.Actor)
	b = append(b, simpleVersionTail...)
	b = appendUvarint(b, it.Modified)
	b = appendUvarint(b, it.Expires)
	b = append(b, 0) // There are no siblings.
	return appendBytes(b, it.Value)
}

// tryReadSimpleResult is the fast path for decoding a single last-writer-wins value without an error. The destination
// item must be zero. For any other result, tryReadSimpleResult changes nothing and returns false.
func (r *decoder) tryReadSimpleResult(it *Item) bool {
	if len(r.b) < len(simpleResultHead) || string(r.b[:len(simpleResultHead)]) != simpleResultHead {
		return false
	}
	ahead := decoder{b: r.b[len(simpleResultHead):]}
	key := ahead.readBytesNoCopy()
	if len(ahead.b) < simpleVersionBytes {
		return false
	}
	version := ahead.b[:simpleVersionBytes]
	if string(version[:simpleFloorAt]) != simpleVersionHead || string(version[simpleTailAt:]) != simpleVersionTail {
		return false
	}
	ahead.b = ahead.b[simpleVersionBytes:]
	modified := ahead.readUvarint()
	expires := ahead.readUvarint()
	siblings := ahead.readByte()
	if siblings != 0 || ahead.err != nil {
		return false
	}
	r.b = ahead.b
	it.Found = true
	it.Key = r.copyResultKey(key)
	it.Version.Past.Floor.Stamp = binary.BigEndian.Uint64(version[simpleFloorAt:])
	it.Version.Past.Floor.Actor = binary.BigEndian.Uint64(version[simpleFloorAt+8:])
	it.Modified = int64(modified)
	it.Expires = int64(expires)
	it.Value = r.copyResultValue(r.readBytesNoCopy())
	return true
}

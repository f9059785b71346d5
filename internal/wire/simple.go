package wire

import (
	"encoding/binary"

	"example.com/kvstore/vclock"
)

// Most results of a scan or GetMany are simple: a value from one last-writer-wins write, without an error. This file
// encodes and decodes them in fewer steps. The bytes are those of the general encoding.

const (
	// simpleResultHead encodes the absence of an error, and the flags of an item that was found.
	simpleResultHead = "\x00\x01"
	// simpleVersionHead encodes the length and format of a history, and its empty version vector. The floor follows.
	simpleVersionHead = "\x12\x01\x00"
	// simpleVersionTail encodes the zero dot in Version.Own.
	simpleVersionTail  = "\x00\x00"
	simpleFloorAt      = len(simpleVersionHead)
	simpleTailAt       = simpleFloorAt + 16
	simpleVersionBytes = simpleTailAt + len(simpleVersionTail)
)

func (it *Item) isSimple() bool {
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

// readSimpleResult decodes a simple result into it, which must be zero. If the next result is not simple, it changes
// nothing and returns false.
func (r *decoder) readSimpleResult(it *Item) bool {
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
	it.Key = string(key)
	it.Version.Past.Floor.Stamp = binary.BigEndian.Uint64(version[simpleFloorAt:])
	it.Version.Past.Floor.Actor = binary.BigEndian.Uint64(version[simpleFloorAt+8:])
	it.Modified = int64(modified)
	it.Expires = int64(expires)
	it.Value = r.readBytes()
	return true
}

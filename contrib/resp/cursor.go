package resp

import (
	"encoding/binary"
	"math/bits"

	"example.com/kvstore"
	"example.com/kvstore/ring"
)

// cursorBits is what fits into the numbers of JavaScript and Lua.
const cursorBits = 53

// A cursor is the upper bits of the token at which a SCAN goes on. The server remembers nothing,
// so a cursor holds at every member and for any time.
type cursor uint64

func cursorOf(key string) cursor { return cursor(ring.Token(key) >> (64 - cursorBits)) }

// place is just before the first key of c.
func (c cursor) place() kvstore.Cursor {
	if c == 0 {
		return ""
	}
	return kvstore.Cursor(keyWithToken(uint64(c)<<(64-cursorBits) - 1))
}

// keyWithToken undoes ring.Token, since the node's cursors are keys. That is XXH64, fixed by the
// format on disk, and each of its steps on a key of 8 bytes can be reversed.
func keyWithToken(h uint64) string {
	const p1, p2, p3, p4, p5 = 0x9E3779B185EBCA87, 0xC2B2AE3D27D4EB4F, 0x165667B19E3779F9, 0x85EBCA77C2B2AE63, 0x27D4EB2F165667C5
	h = (h ^ h>>32) * inverse(p3)
	h = (h ^ h>>29 ^ h>>58) * inverse(p2)
	h ^= h >> 33
	h = bits.RotateLeft64((h-p4)*inverse(p1), -27) ^ (p5 + 8)
	h = bits.RotateLeft64(h*inverse(p1), -31) * inverse(p2)
	return string(binary.LittleEndian.AppendUint64(nil, h))
}

// inverse is that of an odd number modulo 2^64. Each of Newton's steps doubles the right bits.
func inverse(odd uint64) uint64 {
	x := odd
	for x*odd != 1 {
		x *= 2 - x*odd
	}
	return x
}

// Package group lays out the keys of a group, so that they share the upper 32 bits of their tokens.
// They then lie in one partition, and side by side in every table.
//
//	0xff | range 4 | length of group, uvarint | group | name | padding | steering 8
//
// The range is the upper half of the group's token, big-endian. The padding is 1 to 16 bytes, each
// holding that count: the fewest that make the key's length a multiple of 8 but not of 32. Then
// xxHash64 takes the last word in a step that can be reversed, and the steering bytes are computed
// so that the hash has the range as its upper half. Its lower half is that of the same key with
// steering bytes of zero.
//
// The hash is the ordinary one, so nothing else needs to know of groups. Stored data has this layout:
// it is final.
package group

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"
	"strconv"
	"strings"

	"github.com/cespare/xxhash/v2"

	"example.com/kvstore/ring"
)

const (
	markerByte       = 0xff // no UTF-8 text has it
	rangeEnd         = 1 + 4
	wordBytes        = 8
	stripeBytes      = 32
	stackBufferBytes = 128 // keys up to this length are put together on the stack
)

// Key gives the key of a name in a group.
func Key(group, name string) string {
	return string(appendKey(make([]byte, 0, stackBufferBytes), group, name))
}

// Split is the reverse of Key. It is not ok for a key that Key does not make. Each call of a client with a
// grant comes here, so it checks the key where it lies instead of making it again.
func Split(key string) (group, name string, ok bool) {
	group, rest, ok := cutPrefix(key)
	if !ok || len(rest) <= wordBytes {
		return "", "", false
	}
	padded := rest[:len(rest)-wordBytes]
	padding := int(padded[len(padded)-1])
	if padding > len(padded) || padding != paddingLen(len(key)-wordBytes-padding) || !hasValidSteeringWord(key) {
		return "", "", false
	}
	for i := len(padded) - padding; i < len(padded); i++ {
		if padded[i] != byte(padding) {
			return "", "", false
		}
	}
	return group, padded[:len(padded)-padding], true
}

// Prefix is what all keys of a group begin with, and those of no other group.
func Prefix(group string) string { return string(appendPrefix(nil, group)) }

// NameHasPrefix reports whether a key is of a group, and has a name that begins with prefix. Every key has the
// empty prefix. The key's first bytes alone do not tell, since the padding of a shorter name may look like more of it.
func NameHasPrefix(key, prefix string) bool {
	if prefix == "" {
		return true
	}
	_, name, ok := Split(key)
	return ok && strings.HasPrefix(name, prefix)
}

// OfPrefix is the reverse of Prefix. It is not ok for a prefix that Prefix does not make.
func OfPrefix(prefix string) (group string, ok bool) {
	group, rest, ok := cutPrefix(prefix)
	if !ok || rest != "" {
		return "", false
	}
	return group, true
}

// Tokens gives the first and the last token that a scan of a prefix has to look at: those of the
// group if it is the Prefix of one, and otherwise all.
func Tokens(prefix string) (lo, hi uint64) {
	if group, ok := OfPrefix(prefix); ok {
		lo = firstToken(group)
		return lo, lo | math.MaxUint32
	}
	return 0, math.MaxUint64
}

// Quote words any key for a message: `"cart"`, or `"phone" of group "sessions/ann"`. The Prefix of a group
// gives `group "sessions/ann"`.
func Quote(key string) string {
	if group, ok := OfPrefix(key); ok {
		return fmt.Sprintf("group %q", group)
	}
	if group, name, ok := Split(key); ok {
		return fmt.Sprintf("%q of group %q", name, group)
	}
	return strconv.Quote(key)
}

// firstToken is never in the last range, which ring.Token leaves to the node's own keys.
func firstToken(group string) uint64 { return ring.Token(group) &^ math.MaxUint32 }

func appendPrefix(b []byte, group string) []byte {
	b = binary.BigEndian.AppendUint32(append(b, markerByte), uint32(firstToken(group)>>32))
	return append(binary.AppendUvarint(b, uint64(len(group))), group...)
}

// cutPrefix is the reverse of appendPrefix, for what may be a key or a prefix.
func cutPrefix(s string) (group, rest string, ok bool) {
	if len(s) <= rangeEnd || s[0] != markerByte {
		return "", "", false
	}
	rest = s[rangeEnd:]
	length, n := binary.Uvarint([]byte(rest[:min(len(rest), binary.MaxVarintLen64)]))
	if n <= 0 || (n > 1 && rest[n-1] == 0) || length > uint64(len(rest)-n) { // a length has no leading zero
		return "", "", false
	}
	group = rest[n:][:length]
	rest = rest[n:][length:]
	if decodeRangeStart(s) != firstToken(group) {
		return "", "", false
	}
	return group, rest, true
}

// decodeRangeStart gives the first token of the range that a key or a prefix names.
func decodeRangeStart(s string) uint64 {
	return uint64(binary.BigEndian.Uint32([]byte(s[1:rangeEnd]))) << 32
}

// paddingLen is the length of the padding that follows n bytes.
func paddingLen(n int) int {
	padding := wordBytes - n%wordBytes
	if (n+padding+wordBytes)%stripeBytes == 0 {
		padding += wordBytes
	}
	return padding
}

// appendKey makes the key in b, which is empty.
func appendKey(b []byte, group, name string) []byte {
	b = append(appendPrefix(b, group), name...)
	padding := paddingLen(len(b))
	for range padding {
		b = append(b, byte(padding))
	}
	b = binary.LittleEndian.AppendUint64(b, 0)
	unsteered := xxhash.Sum64(b)
	token := firstToken(group) | unsteered&math.MaxUint32
	return binary.LittleEndian.AppendUint64(b[:len(b)-wordBytes], steeringWord(unsteered, token))
}

// hasValidSteeringWord reports whether the last word of a key is the one that appendKey computes.
func hasValidSteeringWord(key string) bool {
	token := xxhash.Sum64String(key)
	last := binary.LittleEndian.Uint64([]byte(key[len(key)-wordBytes:]))
	unsteered := finalizeHash(unfinalizeHash(token) ^ bits.RotateLeft64(last*prime2, 31)*prime1)
	return token == decodeRangeStart(key)|unsteered&math.MaxUint32
}

// The primes of xxHash64, and the inverses of the first three modulo 2⁶⁴.
const (
	prime1   = 0x9e3779b185ebca87
	prime2   = 0xc2b2ae3d27d4eb4f
	prime3   = 0x165667b19e3779f9
	prime4   = 0x85ebca77c2b2ae63
	inverse1 = 0x0887493432badb37
	inverse2 = 0x0ba79078168d4baf
	inverse3 = 0xe9e9f4c41d6df849
)

// steeringWord gives the last word that turns the hash of a key whose last word is zero into another.
// xxHash64 scrambles that word, which leaves zero as it is, and xors it into its state.
func steeringWord(from, to uint64) uint64 {
	scrambled := unfinalizeHash(from) ^ unfinalizeHash(to)
	return bits.RotateLeft64(scrambled*inverse1, -31) * inverse2
}

// unfinalizeHash undoes all that xxHash64 does after that xor.
func unfinalizeHash(h uint64) uint64 {
	h = (h ^ h>>32) * inverse3
	h = (h ^ h>>29 ^ h>>58) * inverse2
	h ^= h >> 33
	return bits.RotateLeft64((h-prime4)*inverse1, -27)
}

// finalizeHash is the reverse of unfinalizeHash.
func finalizeHash(h uint64) uint64 {
	h = bits.RotateLeft64(h, 27)*prime1 + prime4
	h = (h ^ h>>33) * prime2
	h = (h ^ h>>29) * prime3
	return h ^ h>>32
}

// Package group implements key groups: sets of keys that are stored together so that they can be scanned cheaply.
// It encodes the keys of a group so that their tokens (key hashes) share the upper 32 bits. The keys then fall into
// one partition and are adjacent in every table. An encoded key has this layout:
//
//	0xff | range (4 bytes) | length of group (uvarint) | group | name | padding | suffix (8 bytes)
//
// The group field identifies the group, and the name field identifies the key within it. The range field holds the
// 32 bits that the tokens share: the upper half of the hash of the group field, big-endian. The suffix is chosen so
// that the whole key's hash starts with those bits. The lower half of that hash is the same as with a suffix of
// zeros.
//
// The suffix can be computed because xxHash64 mixes in the last 8 bytes with a reversible step, if the key's length
// is a multiple of 8 but not of 32. The padding is the shortest that gives such a length. It is 1 to 16 bytes, each
// holding the padding's length.
//
// Group keys are hashed like any other key, so no other code needs to know about groups. The layout is part of
// stored data and must never change.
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
	// markerByte starts every group key. It never occurs in valid UTF-8.
	markerByte  = 0xff
	rangeEnd    = 1 + 4
	wordBytes   = 8
	stripeBytes = 32
	// stackBufferBytes is the length of the longest key that is built on the stack.
	stackBufferBytes = 128
)

// Key returns the encoded key for a name in a group.
func Key(group, name string) string {
	return string(appendKey(make([]byte, 0, stackBufferBytes), group, name))
}

// Split decodes a group key into its group and name. ok is false for any other key. Split must be fast, because
// authorization checks call it on every request. It therefore checks the key's bytes directly instead of
// re-encoding the key for comparison.
func Split(key string) (group, name string, ok bool) {
	group, rest, ok := cutPrefix(key)
	if !ok || len(rest) <= wordBytes {
		return "", "", false
	}
	padded := rest[:len(rest)-wordBytes]
	padding := int(padded[len(padded)-1])
	if padding > len(padded) || padding != paddingLen(len(key)-wordBytes-padding) || !hasValidHashSuffix(key) {
		return "", "", false
	}
	for i := len(padded) - padding; i < len(padded); i++ {
		if padded[i] != byte(padding) {
			return "", "", false
		}
	}
	return group, padded[:len(padded)-padding], true
}

// IsAltered reports whether key begins like the keys of a group but is none of them, as after appending to one.
func IsAltered(key string) bool {
	if _, _, ok := cutPrefix(key); !ok {
		return false
	}
	_, _, ok := Split(key)
	return !ok
}

// Prefix returns the prefix that all keys of the group share. No key of another group starts with it.
func Prefix(group string) string { return string(appendPrefix(nil, group)) }

// NameHasPrefix reports whether key is a group key whose name within the group starts with prefix. The empty prefix
// matches every key. The key has to be decoded: if the name is shorter than prefix, the padding bytes after the
// name could match the rest of prefix.
func NameHasPrefix(key, prefix string) bool {
	if prefix == "" {
		return true
	}
	_, name, ok := Split(key)
	return ok && strings.HasPrefix(name, prefix)
}

// ParsePrefix returns the group of a prefix made by Prefix. ok is false for any other string.
func ParsePrefix(prefix string) (group string, ok bool) {
	group, rest, ok := cutPrefix(prefix)
	if !ok || rest != "" {
		return "", false
	}
	return group, true
}

// TokenRange returns the range of tokens (key hashes) that a scan for prefix must read. If prefix selects a key
// group, that is the group's narrow range. Otherwise it is the whole hash space.
func TokenRange(prefix string) (lo, hi uint64) {
	if group, ok := ParsePrefix(prefix); ok {
		lo = tokenRangeStart(group)
		return lo, lo | math.MaxUint32
	}
	return 0, math.MaxUint64
}

// Quote formats a key for messages, such as `"cart"` or `"phone" of group "sessions/ann"`. It formats a group's
// Prefix as `group "sessions/ann"`.
func Quote(key string) string {
	if group, ok := ParsePrefix(key); ok {
		return fmt.Sprintf("group %q", group)
	}
	if group, name, ok := Split(key); ok {
		return fmt.Sprintf("%q of group %q", name, group)
	}
	return strconv.Quote(key)
}

// tokenRangeStart returns the lowest token (key hash) that a key of the group can have. The result is always below
// the tokens that ring.Token reserves for system keys.
func tokenRangeStart(group string) uint64 { return ring.Token(group) &^ math.MaxUint32 }

func appendPrefix(b []byte, group string) []byte {
	b = binary.BigEndian.AppendUint32(append(b, markerByte), uint32(tokenRangeStart(group)>>32))
	return append(binary.AppendUvarint(b, uint64(len(group))), group...)
}

// LooksLikeGroupKey reports whether s begins like a group's key. It rules out most other keys faster than Split.
func LooksLikeGroupKey(s string) bool { return len(s) > rangeEnd && s[0] == markerByte }

// cutPrefix decodes the group prefix at the start of s, and returns the group and the remaining bytes.
func cutPrefix(s string) (group, rest string, ok bool) {
	if !LooksLikeGroupKey(s) {
		return "", "", false
	}
	rest = s[rangeEnd:]
	length, n := binary.Uvarint([]byte(rest[:min(len(rest), binary.MaxVarintLen64)]))
	if n <= 0 || (n > 1 && rest[n-1] == 0) || length > uint64(len(rest)-n) {
		// The length is malformed, not minimally encoded, or too large.
		return "", "", false
	}
	group = rest[n:][:length]
	rest = rest[n:][length:]
	if decodeTokenRangeStart(s) != tokenRangeStart(group) {
		return "", "", false
	}
	return group, rest, true
}

// decodeTokenRangeStart returns the start of a group's hash range, which is stored in the header of the group key or
// prefix s.
func decodeTokenRangeStart(s string) uint64 {
	return uint64(binary.BigEndian.Uint32([]byte(s[1:rangeEnd]))) << 32
}

// paddingLen returns the length of the padding that follows n bytes of prefix and name.
func paddingLen(n int) int {
	padding := wordBytes - n%wordBytes
	if (n+padding+wordBytes)%stripeBytes == 0 {
		padding += wordBytes
	}
	return padding
}

// appendKey appends the encoded key to b, which must be empty.
func appendKey(b []byte, group, name string) []byte {
	b = append(appendPrefix(b, group), name...)
	padding := paddingLen(len(b))
	for range padding {
		b = append(b, byte(padding))
	}
	b = binary.LittleEndian.AppendUint64(b, 0)
	zeroSuffixHash := xxhash.Sum64(b)
	token := tokenRangeStart(group) | zeroSuffixHash&math.MaxUint32
	return binary.LittleEndian.AppendUint64(b[:len(b)-wordBytes], suffixForHash(zeroSuffixHash, token))
}

// hasValidHashSuffix reports whether the last 8 bytes of key are the ones that appendKey would compute.
func hasValidHashSuffix(key string) bool {
	token := xxhash.Sum64String(key)
	last := binary.LittleEndian.Uint64([]byte(key[len(key)-wordBytes:]))
	zeroSuffixHash := finalizeHash(unfinalizeHash(token) ^ bits.RotateLeft64(last*prime2, 31)*prime1)
	return token == decodeTokenRangeStart(key)|zeroSuffixHash&math.MaxUint32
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

// suffixForHash returns the last 8 bytes that make a key hash to wantedHash. zeroSuffixHash is the key's hash when
// those bytes are zero.
//
// xxHash64 scrambles the last 8 bytes and XORs them into its state, and zero scrambles to zero. So suffixForHash
// recovers the state behind each of the two hashes, XORs them, and reverses the scrambling.
func suffixForHash(zeroSuffixHash, wantedHash uint64) uint64 {
	scrambled := unfinalizeHash(zeroSuffixHash) ^ unfinalizeHash(wantedHash)
	return bits.RotateLeft64(scrambled*inverse1, -31) * inverse2
}

// unfinalizeHash takes an xxHash64 result and returns the internal state just after the last input word was XORed
// in.
func unfinalizeHash(h uint64) uint64 {
	h = (h ^ h>>32) * inverse3
	h = (h ^ h>>29 ^ h>>58) * inverse2
	h ^= h >> 33
	return bits.RotateLeft64((h-prime4)*inverse1, -27)
}

// finalizeHash computes the xxHash64 result from the internal state. It is the inverse of unfinalizeHash.
func finalizeHash(h uint64) uint64 {
	h = bits.RotateLeft64(h, 27)*prime1 + prime4
	h = (h ^ h>>33) * prime2
	h = (h ^ h>>29) * prime3
	return h ^ h>>32
}

package merkle

import (
	"crypto/sha256"
	"encoding/binary"
)

// DigestBytes is the size of a [Digest].
const DigestBytes = 16

// A Digest is a SHA-256 hash truncated to 128 bits. The zero Digest represents a subtree without records.
type Digest [DigestBytes]byte

// Sum returns the digest of data. For a record, data must encode the key and the logical content identically on
// every replica.
func Sum(data []byte) Digest {
	sum := sha256.Sum256(data)
	return Digest(sum[:DigestBytes])
}

// A Salt is 16 random bytes that the requester chooses for each comparison, after both trees are built. To save
// space, messages carry only 8 bytes of SHA-256(salt, digest). Without a salt, an attacker could find two records
// that collide in 8 bytes with 2^32 attempts. With it, a difference is missed with probability 2^-64, whatever the
// records.
type Salt [16]byte

const shortBytes = 8

// Short returns the 8-byte salted hash of d, or zero for the zero Digest.
func (s Salt) Short(d Digest) (saltedHash uint64) {
	if d == (Digest{}) {
		return 0
	}
	var b [len(s) + DigestBytes]byte
	copy(b[:], s[:])
	copy(b[len(s):], d[:])
	sum := sha256.Sum256(b[:])
	return binary.BigEndian.Uint64(sum[:])
}

// The hash inputs of leaves and inner nodes start with different prefixes, so that one cannot be mistaken for the
// other (RFC 6962, section 2.1).
const (
	leafPrefix = 0
	nodePrefix = 1
)

// nodeDigest returns the digest of an inner node with the given children.
func nodeDigest(children []Digest) Digest {
	var b [1 + Fanout*DigestBytes]byte
	b[0] = nodePrefix
	empty := true
	for i, c := range children {
		empty = empty && c == Digest{}
		copy(b[1+i*DigestBytes:], c[:])
	}
	if empty {
		return Digest{}
	}
	return Sum(b[:])
}

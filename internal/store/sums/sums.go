// Package sums has the arithmetic by which two owners prove that they have logged the same records,
// without reading any. Package store keeps the sums, and package repair compares them.
package sums

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"math/bits"

	"example.com/kvstore/replica"
)

// Bytes is the size of an encoded Sum.
const Bytes = 16

// A Sum is a hash of a multiset of records: the sum of their hashes modulo 2^128. Unlike XOR,
// addition does not cancel a record that was logged twice (rule: equal-sums).
type Sum struct{ lo, hi uint64 }

// A Key makes the hashes of records. Whoever knows its secret can search for different sets with one sum.
type Key struct{ block cipher.Block }

// NewKey returns the key of a secret.
func NewKey(secret [16]byte) Key {
	block, _ := aes.NewCipher(secret[:]) // it only fails for a wrong length
	return Key{block}
}

// Sum is the sum of one record: its CBC-MAC, in which the lengths come before what they count. A dot names one
// write, so the value of a plain record is left out. The caller lends the state, since it escapes to the heap.
func (k Key) Sum(r *replica.KeyRecord, state *[Bytes]byte) Sum {
	var set []byte
	if r.Causal {
		digest := sha256.Sum256(r.Value)
		set = digest[:]
	}
	Sum{r.Dot.Stamp, r.Dot.Actor}.Append(state[:0])
	k.block.Encrypt(state[:], state[:])
	k.absorb(state, Sum{uint64(len(r.Key)), uint64(len(set))})
	for _, b := range [...][]byte{r.Key, set} {
		for len(b) > 0 {
			var padded [Bytes]byte
			b = b[copy(padded[:], b):]
			k.absorb(state, Decode(padded[:]))
		}
	}
	return Decode(state[:])
}

func (k Key) absorb(state *[Bytes]byte, block Sum) {
	s := Decode(state[:])
	Sum{s.lo ^ block.lo, s.hi ^ block.hi}.Append(state[:0])
	k.block.Encrypt(state[:], state[:])
}

// Plus is the sum of both multisets together.
func (s Sum) Plus(t Sum) Sum {
	lo, carry := bits.Add64(s.lo, t.lo, 0)
	return Sum{lo, s.hi + t.hi + carry}
}

// Minus is what has to be added to t to get s.
func (s Sum) Minus(t Sum) Sum {
	lo, borrow := bits.Sub64(s.lo, t.lo, 0)
	return Sum{lo, s.hi - t.hi - borrow}
}

// Base is what the sum of a partition begins with, so that sums above different horizons differ. The
// nonce is 0 if the owner has counted all its records above the horizon. Any other must be that owner's alone.
func Base(partition int, horizon, nonce uint64) Sum {
	var room [20]byte
	b := binary.LittleEndian.AppendUint32(room[:0], uint32(partition))
	h := sha256.Sum256(binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(b, horizon), nonce))
	return Decode(h[:])
}

// Append encodes the sum.
func (s Sum) Append(dst []byte) []byte {
	return binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(dst, s.lo), s.hi)
}

// Decode reads a sum from the first Bytes of b.
func Decode(b []byte) Sum {
	return Sum{binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:])}
}

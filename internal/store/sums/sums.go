// Package sums has the arithmetic by which two owners prove that they have logged the same records,
// without reading any. Package store keeps the sums, and package repair compares them.
package sums

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/binary"
	"math/bits"
	"slices"

	"example.com/kvstore/internal/base/prefetch"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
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
// write, so values are left out, also those of a causal record.
// The caller lends the state, since it escapes to the heap.
func (k Key) Sum(r *replica.KeyRecord, state *[Bytes]byte) Sum {
	var set []byte
	if r.Causal {
		var buf [128]byte
		set = vclock.AppendSkeleton(buf[:0], r.Value)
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
	var buf [20]byte
	b := binary.LittleEndian.AppendUint32(buf[:0], uint32(partition))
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

// maxSlots bounds the slots of one partition.
const maxSlots = 8

// Slots are the sums of one partition by spans of stamps, ascending. All calls must give the same
// width of a span. While the horizon stands still, the oldest slots are folded into one.
type Slots []slot

// A slot has the sum of records with stamps from low to high.
type slot struct {
	low, high uint64
	sum       Sum
}

// add counts a sum of one span. No slots are folded across the closed timestamp, where the sum of
// the present round ends and that of the next one begins.
func (s *Slots) add(x slot, width, closed uint64) {
	first := x.low - x.low%width
	i := len(*s)
	for i > 0 && (*s)[i-1].high >= first {
		i--
	}
	if i < len(*s) && (*s)[i].low/width <= x.low/width {
		(*s)[i] = (*s)[i].mergedWith(x)
		return
	}
	if len(*s) == maxSlots {
		s.mergeOldest(width, closed)
		s.add(x, width, closed)
		return
	}
	*s = slices.Insert(*s, i, x)
}

func (a slot) mergedWith(b slot) slot {
	return slot{min(a.low, b.low), max(a.high, b.high), a.sum.Plus(b.sum)}
}

// mergeOldest makes one slot of the oldest two that lie on the same side of the closed timestamp's span.
func (s *Slots) mergeOldest(width, closed uint64) {
	i := 0
	for (*s)[i].low/width <= closed/width && closed/width <= (*s)[i+1].high/width {
		i++ // at most twice, since slots share no span
	}
	*s = slices.Replace(*s, i, i+2, (*s)[i].mergedWith((*s)[i+1]))
}

// Between adds up all that was counted above the horizon and up to a stamp, and what shares a slot
// with that. Equal sums of more records prove no less.
func (s Slots) Between(horizon, upTo, width uint64) (sum Sum) {
	for _, x := range s {
		if x.high > horizon && x.low/width <= upTo/width {
			sum = sum.Plus(x.sum)
		}
	}
	return sum
}

// Drop removes the slots that lie behind a horizon.
func (s *Slots) Drop(horizon uint64) {
	*s = slices.DeleteFunc(*s, func(x slot) bool { return x.high <= horizon })
	if len(*s) == 0 {
		*s = nil
	}
}

// bufferTerms is how many terms a Table collects before it adds them up.
const bufferTerms = 256

// A Term is the sum of one record, to be counted in a partition under a stamp.
type Term struct {
	Partition int
	Stamp     uint64
	Sum       Sum
}

// A Table has the sums of all partitions. It is not safe for concurrent use.
//
// Every write passes it on the log's goroutine, and meets a partition that is not in the processor's cache. So
// a term touches only one flat array, and many do so in one loop, where their cache misses overlap.
type Table struct {
	width   uint64
	horizon func(partition int) replica.Horizon
	buffer  []Term
	newest  []slot // by partition, what is not in its slots yet; all of it lies in one span
	slots   []Slots
}

// NewTable returns an empty table whose slots span width stamps.
func NewTable(partitions int, width uint64, horizon func(partition int) replica.Horizon) *Table {
	return &Table{width: width, horizon: horizon, newest: make([]slot, partitions), slots: make([]Slots, partitions)}
}

// Add counts terms, whose stamps must be above 0.
func (t *Table) Add(terms []Term) {
	t.buffer = append(t.buffer, terms...)
	if len(t.buffer) >= bufferTerms {
		t.flushBuffer()
	}
}

// Slots gives all that has been counted in a partition.
func (t *Table) Slots(partition int) *Slots {
	t.flushBuffer()
	t.flushNewest(partition)
	return &t.slots[partition]
}

func (t *Table) flushBuffer() {
	for _, x := range t.buffer {
		prefetch.ToWrite(&t.newest[x.Partition])
	}
	for _, x := range t.buffer {
		newest := &t.newest[x.Partition]
		added := slot{x.Stamp, x.Stamp, x.Sum}
		if newest.low != 0 && newest.low/t.width == x.Stamp/t.width {
			*newest = newest.mergedWith(added)
			continue
		}
		t.flushNewest(x.Partition)
		*newest = added
	}
	t.buffer = t.buffer[:0]
}

// flushNewest moves the newest sum of a partition into its slots.
func (t *Table) flushNewest(partition int) {
	if x, at := t.newest[partition], t.horizon(partition); x.high > at.Recorded {
		t.slots[partition].add(x, t.width, at.Promised)
	}
	t.newest[partition] = slot{}
}

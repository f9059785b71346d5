package replica

import (
	"crypto/sha256"
	"encoding/binary"
	"math/bits"
	"slices"

	"example.com/kvstore/merkle"
)

// A Sum is a hash of a multiset of records: the sum of their hashes modulo 2^128. Unlike XOR,
// addition does not cancel a record that was logged twice (rule: equal-sums).
type Sum struct{ lo, hi uint64 }

// Sum is that of the record alone. A dot names one write, so only the key and the dot of a plain
// record count. Whoever knows the secret can search for different sets with one sum.
func (r *KeyRecord) Sum(secret [16]byte) Sum {
	var room [256]byte
	b := binary.LittleEndian.AppendUint64(append(room[:0], secret[:]...), r.Dot.Stamp)
	b = binary.LittleEndian.AppendUint64(b, r.Dot.Actor)
	b = append(binary.LittleEndian.AppendUint16(b, uint16(len(r.Key))), r.Key...)
	if r.Causal {
		set := sha256.Sum256(r.Value)
		b = append(b, set[:]...)
	}
	h := sha256.Sum256(b)
	return Sum{binary.LittleEndian.Uint64(h[:]), binary.LittleEndian.Uint64(h[8:])}
}

// Plus is the sum of both multisets together.
func (s Sum) Plus(t Sum) Sum {
	lo, carry := bits.Add64(s.lo, t.lo, 0)
	return Sum{lo, s.hi + t.hi + carry}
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

// Add counts a record under a stamp. No slots are folded across the promise, where the sum of
// the present round ends and that of the next one begins.
func (s *Slots) Add(stamp uint64, sum Sum, width, promised uint64) {
	first := stamp - stamp%width
	i := len(*s)
	for i > 0 && (*s)[i-1].high >= first {
		i--
	}
	if i < len(*s) && (*s)[i].low/width <= stamp/width {
		(*s)[i] = (*s)[i].with(slot{stamp, stamp, sum})
		return
	}
	if len(*s) == maxSlots {
		s.fold(width, promised)
		s.Add(stamp, sum, width, promised)
		return
	}
	*s = slices.Insert(*s, i, slot{stamp, stamp, sum})
}

func (a slot) with(b slot) slot {
	return slot{min(a.low, b.low), max(a.high, b.high), a.sum.Plus(b.sum)}
}

// fold makes one slot of the oldest two that lie on the same side of the promise's span.
func (s *Slots) fold(width, promised uint64) {
	i := 0
	for (*s)[i].low/width <= promised/width && promised/width <= (*s)[i+1].high/width {
		i++ // at most twice, since slots share no span
	}
	*s = slices.Replace(*s, i, i+2, (*s)[i].with((*s)[i+1]))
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

// A PartitionSum is what an owner has logged of a partition above its horizon.
type PartitionSum struct {
	Partition int
	Known     bool
	Horizon   uint64
	Sum       Sum
}

// DigestSums is the digest of the sums that are known, or zero if none is.
//
//	(partition 4 | horizon 8 | sum 16)*
func DigestSums(sums []PartitionSum) merkle.Digest {
	b := make([]byte, 0, 28*len(sums))
	for _, s := range sums {
		if s.Known {
			b = binary.LittleEndian.AppendUint32(b, uint32(s.Partition))
			for _, x := range [...]uint64{s.Horizon, s.Sum.lo, s.Sum.hi} {
				b = binary.LittleEndian.AppendUint64(b, x)
			}
		}
	}
	if len(b) == 0 {
		return merkle.Digest{}
	}
	return merkle.Sum(b)
}

// AskSums asks an owner for its sums up to a stamp. The answer is a reply head, and the DigestSums
// of each Chunk of the partitions, in their order. Versions up to 0.3.0 refuse.
//
//	kind 1 | to 8 | epoch 8 | stamp 8 | up to 8 | chunk 4 | partitions, a bit each
type AskSums struct {
	To, Epoch, Stamp uint64 // as in a Request
	UpTo             uint64
	Chunk            uint32
	Partitions       []byte
}

const askSumsHead = 1 + 8*4 + 4

// Append encodes the message.
func (a *AskSums) Append(dst []byte) []byte {
	dst = append(dst, ExchangeSums)
	for _, x := range []uint64{a.To, a.Epoch, a.Stamp, a.UpTo} {
		dst = binary.LittleEndian.AppendUint64(dst, x)
	}
	return append(binary.LittleEndian.AppendUint32(dst, a.Chunk), a.Partitions...)
}

// DecodeAskSums decodes what Append made. Partitions alias b.
func DecodeAskSums(b []byte) (AskSums, error) {
	if len(b) < askSumsHead || b[0] != ExchangeSums {
		return AskSums{}, ErrMalformed
	}
	u := func(at int) uint64 { return binary.LittleEndian.Uint64(b[at:]) }
	a := AskSums{To: u(1), Epoch: u(9), Stamp: u(17), UpTo: u(25), Chunk: binary.LittleEndian.Uint32(b[33:]), Partitions: b[askSumsHead:]}
	if a.Chunk == 0 || a.Chunk > MaxFloors {
		return AskSums{}, ErrMalformed
	}
	return a, nil
}

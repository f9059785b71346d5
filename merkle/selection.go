package merkle

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
)

// A Reader passes every record with a token in [lo, hi] to the callback, in (token, key) order. It must read the
// snapshot that the tree was built from and produce the same digests. It is never asked for tokens outside the
// tree's range.
type Reader func(lo, hi uint64, each func(token uint64, d Digest)) error

// Slices is the number of parts into which a leaf is split if it has too many records to list in one reply.
const Slices = 4096

// A leafRecordSubset is a subset of a Merkle leaf's records. It lets a leaf that is too large for one reply be
// compared piece by piece.
//
// Records are assigned to parts by their salted digests. Writers cannot predict those, so the parts are of similar
// size even if all tokens collide.
type leafRecordSubset struct {
	leaf Range
	salt Salt
	span Range
	// indexes lists the selected parts of the leaf, in ascending order. Each part holds the records whose salted
	// digests fall in one subrange of span. An empty list selects all parts.
	indexes []uint32
}

func selectWholeLeaf(leaf Range, salt Salt) leafRecordSubset {
	return leafRecordSubset{leaf: leaf, salt: salt, span: Range{0, math.MaxUint64}}
}

func (s *leafRecordSubset) contains(shortDigest uint64) bool {
	if !s.span.contains(shortDigest) {
		return false
	}
	if len(s.indexes) == 0 {
		return true
	}
	_, ok := slices.BinarySearch(s.indexes, uint32(s.span.partIndex(Slices, shortDigest)))
	return ok
}

// leafPartCount returns how many parts result from splitting span, a range of record digests. There are [Slices]
// parts unless the range is very narrow.
func leafPartCount(span Range) uint64 { return span.partIndex(Slices, span.Hi) + 1 }

// A recordFingerprint identifies a record in a reply by its token and its 8-byte salted digest.
type recordFingerprint struct{ token, saltedDigest uint64 }

// scanRecords reads the leaf and calls visit for each record that s selects. visit may narrow s, which takes effect
// from the next record.
func (s *leafRecordSubset) scanRecords(read Reader, visit func(e recordFingerprint, d Digest)) error {
	var outside error
	err := read(s.leaf.Lo, s.leaf.Hi, func(token uint64, d Digest) {
		if !s.leaf.contains(token) {
			outside = fmt.Errorf("merkle: asked for tokens %x to %x, the Reader returned %x", s.leaf.Lo, s.leaf.Hi, token)
			return
		}
		if short := s.salt.Short(d); s.contains(short) {
			visit(recordFingerprint{token, short}, d)
		}
	})
	if err != nil {
		return err
	}
	return outside
}

// dropSecondHalf drops the second half of the selected parts of the leaf, to make the reply smaller.
func (s *leafRecordSubset) dropSecondHalf() { s.indexes = s.indexes[:len(s.indexes)/2] }

// saltedDigestRange returns the range in which the salted digests of the selected records lie. s.indexes must have at
// most one element, because several parts need not form one range.
func (s *leafRecordSubset) saltedDigestRange() Range {
	if len(s.indexes) == 0 {
		return s.span
	}
	return s.span.part(Slices, uint64(s.indexes[0]))
}

var maxEntries = MaxEntries // Tests lower this limit.

// listRecords returns the selected records of the leaf, for one reply. If there are more than MaxEntries, it
// removes parts of the leaf from s until the rest fit or only one part is left.
//
// If the records still do not fit, it splits them into smaller parts, and returns one digest per part instead.
func (s *leafRecordSubset) listRecords(read Reader) (entries []recordFingerprint, parts *splitLeafDigests, err error) {
	var digests []Digest // full digest of each entry
	err = s.scanRecords(read, func(e recordFingerprint, d Digest) {
		if parts != nil {
			parts.add(e, d)
			return
		}
		entries = append(entries, e)
		digests = append(digests, d)
		for len(entries) > maxEntries && len(s.indexes) > 1 {
			s.dropSecondHalf()
			kept := 0
			for i, e := range entries {
				if s.contains(e.saltedDigest) {
					entries[kept] = e
					digests[kept] = digests[i]
					kept++
				}
			}
			entries = entries[:kept]
			digests = digests[:kept]
		}
		if len(entries) > maxEntries {
			parts = newSplitLeafDigests(s.saltedDigestRange())
			for i, e := range entries {
				parts.add(e, digests[i])
			}
			entries = nil
			digests = nil
		}
	})
	if err != nil {
		return nil, nil, err
	}
	if parts != nil && parts.span.Lo == parts.span.Hi {
		return nil, nil, fmt.Errorf("merkle: more than %d records between tokens %x and %x have one digest: digests must cover the key",
			maxEntries, s.leaf.Lo, s.leaf.Hi)
	}
	return entries, parts, nil
}

// splitLeafDigests holds one digest for each part of an oversized leaf. Each digest is a hash chain over the part's
// records in order.
type splitLeafDigests struct {
	span   Range
	chains []Digest
}

func newSplitLeafDigests(span Range) *splitLeafDigests {
	return &splitLeafDigests{span, make([]Digest, Slices)}
}

func (p *splitLeafDigests) add(e recordFingerprint, d Digest) {
	chain := &p.chains[p.span.partIndex(Slices, e.saltedDigest)]
	var b [DigestBytes + entryBytes]byte
	copy(b[:], chain[:])
	binary.BigEndian.PutUint64(b[DigestBytes:], e.token)
	copy(b[DigestBytes+8:], d[:])
	*chain = Sum(b[:])
}

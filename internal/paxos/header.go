package paxos

import (
	"encoding/binary"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Dot is the dot of a ballot. All proposers share its actor: no stamp is promised twice.
func Dot(ballot uint64) vclock.Dot { return vclock.Dot{Stamp: ballot, Actor: vclock.StrongActor} }

// stampsPerBallot is how many stamps belong to a ballot: its own, and those just below it, which are for
// the further siblings of a seal. That is more than a causal write may leave.
const stampsPerBallot = 128

// BallotAbove gives the lowest ballot above a stamp, after skipping some.
func BallotAbove(stamp, skip uint64) uint64 {
	return (stamp/stampsPerBallot + 1 + skip) * stampsPerBallot
}

// deleteDeadline is the deadline of a strong delete. A tombstone has no room for a header, so a delete is
// a value that expired long ago, and is purged like one.
const deleteDeadline = 1

// DeleteKeeping returns a delete that keeps some bytes until it is purged. Shown returns them as the value of a
// tombstone, and the seal of a causal record preserves them.
func DeleteKeeping(d vclock.Dot, kept []byte) vclock.Sibling {
	return vclock.Sibling{Dot: d, Deadline: deleteDeadline, Value: kept}
}

// maxReceipts bounds the receipts of one header.
const maxReceipts = 64

// A Header begins the value of every sibling with a strong dot.
//
//	flags 1 | version 8+8 | since 8+8 | count 1 | (node 8 | ballot 8)*
//
// Integers are little-endian. Flag bit 0 is SincePlain, and bit 1 is Expiry.
type Header struct {
	// Version is the dot under which the value was first written, and the one that callers see.
	// A seal writes the same value under a new ballot, and keeps it.
	Version vclock.Dot
	// Receipts name every strong write above Since from which the value descends, but only the last
	// one of each node, oldest first.
	Receipts []Receipt
	// Since is the dot of the record that the first of these writes replaced, or the horizon if there
	// was none. It rises when receipts are dropped. SincePlain says that it is a plain write's.
	Since      vclock.Dot
	SincePlain bool
	// Expiry marks the delete of a value that had expired. Its version is a low ballot, and does not tell when.
	Expiry bool
}

// A Receipt tells a proposer that its write under a ballot has taken effect. One of Node 0 is nobody's:
// it keeps a ballot in the version of a causal record that is sealed.
type Receipt struct{ Node, Ballot uint64 }

const headerBytes, receiptBytes = 1 + 16 + 16 + 1, 16

// encode gives the header with the value behind it.
func (h *Header) encode(value []byte) []byte {
	b := make([]byte, 1, headerBytes+receiptBytes*len(h.Receipts)+len(value))
	if h.SincePlain {
		b[0] |= 1
	}
	if h.Expiry {
		b[0] |= 2
	}
	for _, n := range [...]uint64{h.Version.Stamp, h.Version.Actor, h.Since.Stamp, h.Since.Actor} {
		b = binary.LittleEndian.AppendUint64(b, n)
	}
	b = append(b, byte(len(h.Receipts)))
	for _, r := range h.Receipts {
		b = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(b, r.Node), r.Ballot)
	}
	return append(b, value...)
}

// headerLen is the size of a sibling's header, or 0 if it has none. Repair makes tombstones under
// the dots of purged values, so a strong dot alone does not promise one.
func headerLen(s *vclock.Sibling) int {
	if !s.Dot.Strong() || len(s.Value) < headerBytes {
		return 0
	}
	if n := headerBytes + receiptBytes*int(s.Value[headerBytes-1]); n <= len(s.Value) {
		return n
	}
	return 0
}

func decodeDot(b []byte) vclock.Dot {
	return vclock.Dot{Stamp: binary.LittleEndian.Uint64(b), Actor: binary.LittleEndian.Uint64(b[8:])}
}

// decodeHeader decodes the header of a sibling. One without is its own version, and has no receipts.
func decodeHeader(s *vclock.Sibling) Header { return decodeHeaderInto(nil, s) }

// receiptBuffer holds the receipts of a header on a stack, unless there are unusually many.
type receiptBuffer [8]Receipt

// decodeHeaderInto is decodeHeader with the receipts in the memory of room, as far as that goes.
func decodeHeaderInto(buf []Receipt, s *vclock.Sibling) Header {
	h := decodeHeaderWithoutReceipts(s)
	n := headerLen(s)
	h.Receipts = buf[:0]
	if n <= headerBytes {
		return h
	}
	h.Receipts = slices.Grow(h.Receipts, (n-headerBytes)/receiptBytes)
	for b := s.Value[headerBytes:n]; len(b) > 0; b = b[receiptBytes:] {
		h.Receipts = append(h.Receipts, Receipt{Node: binary.LittleEndian.Uint64(b), Ballot: binary.LittleEndian.Uint64(b[8:])})
	}
	return h
}

// decodeHeaderWithoutReceipts is the part of decodeHeader that allocates nothing.
func decodeHeaderWithoutReceipts(s *vclock.Sibling) Header {
	if headerLen(s) == 0 {
		return Header{Version: s.Dot, Since: s.Dot}
	}
	return Header{SincePlain: s.Value[0]&1 != 0, Expiry: s.Value[0]&2 != 0, Version: decodeDot(s.Value[1:]), Since: decodeDot(s.Value[17:])}
}

// Shown is a sibling as callers see it: a strong one without its header, under its version, and as a
// tombstone if it is a delete. It shares the value's memory.
func Shown(s vclock.Sibling) vclock.Sibling {
	n := headerLen(&s)
	switch {
	case n == 0 && s.Deadline == deleteDeadline:
		return vclock.Sibling{Dot: s.Dot, Tombstone: true, Value: s.Value}
	case n == 0:
		return s
	case s.Deadline == deleteDeadline && len(s.Value) > n: // See DeleteKeeping.
		return vclock.Sibling{Dot: decodeDot(s.Value[1:]), Tombstone: true, Value: s.Value[n:]}
	case s.Deadline == deleteDeadline:
		return vclock.Sibling{Dot: decodeDot(s.Value[1:]), Tombstone: true}
	}
	return vclock.Sibling{Dot: decodeDot(s.Value[1:]), Deadline: s.Deadline, Value: s.Value[n:]}
}

// distinctVersions gives a copy of siblings that has each value once. A seal has the value beside it until it is chosen.
func distinctVersions(siblings []vclock.Sibling) (once []vclock.Sibling) {
	for _, s := range siblings {
		same := func(earlier vclock.Sibling) bool { return Shown(earlier).Dot == Shown(s).Dot }
		if !slices.ContainsFunc(once, same) {
			once = append(once, s)
		}
	}
	return once
}

// IsExpiry reports whether a sibling is the delete of a value that had expired.
func IsExpiry(s vclock.Sibling) bool { return decodeHeaderWithoutReceipts(&s).Expiry }

// ShownRecord is Shown for a record that is not causal. A key that was sealed while it had no record
// has none again.
func ShownRecord(r replica.Record) replica.Record {
	if r.Causal || !r.Dot.Strong() {
		return r
	}
	s := Shown(vclock.Sibling{Dot: r.Dot, Tombstone: r.Tombstone, Deadline: r.Deadline, Value: r.Value})
	return replica.Record{Dot: s.Dot, Tombstone: s.Tombstone, Deadline: s.Deadline, Value: s.Value}
}

// VersionOf is the version that callers get of a set. A seal does not change it: of the ballots in a
// causal history it has only those up to the last receipt, and a seal leaves none of its own.
func VersionOf(set vclock.Set) vclock.Version {
	if set.IsPlain() {
		return vclock.Version{Past: vclock.History{Floor: Shown(set.Siblings[0]).Dot}}
	}
	if !hasHeader(set) || !defences.SealVersion {
		return vclock.Version{Past: set.History}
	}
	var buf receiptBuffer
	receipts := decodeHeaderInto(buf[:], &set.Siblings[strongSiblingIndex(set)]).Receipts
	var last vclock.Dot
	if len(receipts) > 0 {
		last = Dot(receipts[len(receipts)-1].Ballot)
	}
	if slices.Contains(set.V, last) { // No seal has followed the last write.
		return vclock.Version{Past: set.History}
	}
	past := vclock.History{Floor: set.Floor, V: slices.DeleteFunc(slices.Clone(set.V), vclock.Dot.Strong)}
	if len(receipts) > 0 {
		past = past.Add(last)
	}
	return vclock.Version{Past: past}
}

// strongSiblingIndex gives the index of the first sibling with a strong dot, or -1. All such are of one
// ballot and have the same receipts, since the history of its record covers all lower ballots.
func strongSiblingIndex(set vclock.Set) int {
	return slices.IndexFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Dot.Strong() })
}

// hasHeader reports whether a set has strong siblings, and these have their headers.
func hasHeader(set vclock.Set) bool {
	i := strongSiblingIndex(set)
	return i >= 0 && headerLen(&set.Siblings[i]) > 0
}

// Proposed reports whether a record holds a value that was sent under a ballot, and so may be one
// that has lost.
func Proposed(r *replica.Record) bool {
	_, found := strongSiblingOf(r)
	return found
}

// strongSiblingOf gives the first sibling with a strong dot in a record, if it has one and is not damaged.
func strongSiblingOf(r *replica.Record) (s vclock.Sibling, found bool) {
	if !r.Causal {
		return vclock.Sibling{Dot: r.Dot, Tombstone: r.Tombstone, Deadline: r.Deadline, Value: r.Value}, r.Dot.Strong()
	}
	set, _ := vclock.DecodeSet(r.Value)
	if i := strongSiblingIndex(set); i >= 0 {
		return set.Siblings[i], true
	}
	return vclock.Sibling{}, false
}

// AddsNothing reports whether all that the record of a ballot holds are deletes, seals, and the older siblings that stay
// beside these until they are chosen. A write has a receipt of its own ballot, and a seal has none.
func AddsNothing(set vclock.Set) bool {
	own := func(r Receipt) bool { return r.Ballot == set.Max().Stamp }
	return !slices.ContainsFunc(distinctVersions(set.Siblings), func(s vclock.Sibling) bool {
		return !Shown(s).Tombstone && slices.ContainsFunc(decodeHeader(&s).Receipts, own)
	})
}

// WithoutSeen gives a set without the seals of what the author of a causal write has seen. To the
// author those are the same values, and they must not outlive the write.
func WithoutSeen(set vclock.Set, seen vclock.Version) vclock.Set {
	if strongSiblingIndex(set) >= 0 && defences.SeenSeals {
		set.Siblings = slices.DeleteFunc(slices.Clone(set.Siblings), func(s vclock.Sibling) bool { return isNoOpSeenBy(s, seen) })
	}
	return set
}

func isNoOpSeenBy(s vclock.Sibling, v vclock.Version) bool {
	return s.Dot.Strong() && v.Contains(Shown(s).Dot)
}

// Replace is vclock.Set.Replace for a set that may have seals. The version that it gives covers no
// sealed value that the author has not seen.
func Replace(set vclock.Set, seen vclock.Version, value vclock.Sibling) (vclock.Set, vclock.Version) {
	next, version := WithoutSeen(set, seen).Replace(seen, value)
	if slices.ContainsFunc(next.Siblings, func(s vclock.Sibling) bool { return isNoOpSeenBy(s, version) }) {
		version = vclock.Version{Past: seen.Past, Own: value.Dot}
	}
	return next, version
}

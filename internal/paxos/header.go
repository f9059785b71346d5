package paxos

import (
	"encoding/binary"
	"slices"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/replica"
	"example.com/kvstore/vclock"
)

// Dot returns the dot of a ballot. All proposers can share one actor, because no timestamp is promised twice.
func Dot(ballot uint64) vclock.Dot { return vclock.Dot{Stamp: ballot, Actor: vclock.StrongActor} }

// stampsPerBallot is the number of timestamps reserved for a ballot: the ballot itself and the timestamps just
// below it. A no-op needs a timestamp for each sibling, so this exceeds the number of siblings that a causal write
// may leave.
const stampsPerBallot = 128

// BallotAbove returns the lowest ballot above stamp, advanced by skip further ballots.
func BallotAbove(stamp, skip uint64) uint64 {
	return (stamp/stampsPerBallot + 1 + skip) * stampsPerBallot
}

// deleteDeadline marks a strong delete. A tombstone cannot carry a header, so the delete is stored and purged as a
// value that expired long ago.
const deleteDeadline = 1

// DeleteWithPayload returns a delete that retains payload until it is purged. VisibleSibling returns the payload as
// the value of a tombstone, and a causal no-op preserves it.
func DeleteWithPayload(d vclock.Dot, payload []byte) vclock.Sibling {
	return vclock.Sibling{Dot: d, Deadline: deleteDeadline, Value: payload}
}

// maxReceipts limits the receipts of one header.
const maxReceipts = 64

// A Header precedes the value of every sibling that was written under a ballot. It is encoded as follows, with
// sizes in bytes:
//
//	flags 1 | version 8+8 | since 8+8 | count 1 | (node 8 | ballot 8)*
//
// Integers are little-endian. Flag bit 0 is SincePlain, and bit 1 is Expiry.
type Header struct {
	// Version is the dot under which the value was first written, and the version that callers see. A no-op
	// preserves it.
	Version vclock.Dot
	// Receipts lists the strong writes above Since from which the value descends, oldest first. Only each node's
	// last write is kept.
	Receipts []Receipt
	// Since is the dot above which Receipts is complete. It starts as the dot of the record that the first strong
	// write replaced, or as the horizon if there was none. It rises when receipts are dropped.
	Since vclock.Dot
	// SincePlain is set if Since is the dot of a plain write, called the parent write.
	SincePlain bool
	// Expiry marks the delete of an expired value. The version of such a delete may be a ballot just above the old
	// value, so it does not show when the delete happened.
	Expiry bool
}

// A Receipt proves to a proposer that its write under a ballot took effect. A receipt with Node 0 is a placeholder,
// which keeps a no-op from changing the version of a causal record.
type Receipt struct{ Node, Ballot uint64 }

const (
	headerBytes  = 1 + 16 + 16 + 1
	receiptBytes = 16
)

// encode returns the encoded header followed by value.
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

// headerLen returns the size of a sibling's header, or 0 if it has none. A strong dot does not imply a header,
// because repair creates tombstones under the dots of purged values.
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

// decodeHeader returns the header of s. If s has none, the result has the dot of s as its version, and no receipts.
func decodeHeader(s *vclock.Sibling) Header { return decodeHeaderInto(nil, s) }

// A receiptBuffer lets the caller decode a typical header's receipts without allocating.
type receiptBuffer [8]Receipt

// decodeHeaderInto is like decodeHeader, but stores the receipts in buf if they fit.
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

// decodeHeaderWithoutReceipts is like decodeHeader, but skips the receipts and so does not allocate.
func decodeHeaderWithoutReceipts(s *vclock.Sibling) Header {
	if headerLen(s) == 0 {
		return Header{Version: s.Dot, Since: s.Dot}
	}
	return Header{SincePlain: s.Value[0]&1 != 0, Expiry: s.Value[0]&2 != 0, Version: decodeDot(s.Value[1:]), Since: decodeDot(s.Value[17:])}
}

// VisibleSibling returns s as callers see it. A strong value loses its header and gets its version as its dot, and
// a strong delete becomes a tombstone. The result aliases s.Value.
func VisibleSibling(s vclock.Sibling) vclock.Sibling {
	n := headerLen(&s)
	switch {
	case n == 0 && s.Deadline == deleteDeadline:
		return vclock.Sibling{Dot: s.Dot, Tombstone: true, Value: s.Value}
	case n == 0:
		return s
	case s.Deadline == deleteDeadline && len(s.Value) > n: // See DeleteWithPayload.
		return vclock.Sibling{Dot: decodeDot(s.Value[1:]), Tombstone: true, Value: s.Value[n:]}
	case s.Deadline == deleteDeadline:
		return vclock.Sibling{Dot: decodeDot(s.Value[1:]), Tombstone: true}
	}
	return vclock.Sibling{Dot: decodeDot(s.Value[1:]), Deadline: s.Deadline, Value: s.Value[n:]}
}

// distinctVersions returns a copy of siblings with each version only once. Duplicates arise because a value stays
// next to its no-op copy until the no-op is chosen.
func distinctVersions(siblings []vclock.Sibling) (distinct []vclock.Sibling) {
	for _, s := range siblings {
		same := func(earlier vclock.Sibling) bool { return VisibleSibling(earlier).Dot == VisibleSibling(s).Dot }
		if !slices.ContainsFunc(distinct, same) {
			distinct = append(distinct, s)
		}
	}
	return distinct
}

// IsExpiry reports whether a sibling is the delete of a value that had expired.
func IsExpiry(s vclock.Sibling) bool { return decodeHeaderWithoutReceipts(&s).Expiry }

// VisibleRecord applies VisibleSibling to a record that is not causal. The no-op of an absent key reads as absent.
func VisibleRecord(r replica.Record) replica.Record {
	if r.Causal || !r.Dot.Strong() {
		return r
	}
	s := VisibleSibling(vclock.Sibling{Dot: r.Dot, Tombstone: r.Tombstone, Deadline: r.Deadline, Value: r.Value})
	return replica.Record{Dot: s.Dot, Tombstone: s.Tombstone, Deadline: s.Deadline, Value: s.Value}
}

// VersionOf returns the version that callers see for set. A no-op does not change it, because the version includes
// ballots only up to the last receipt, and a no-op adds no receipt.
func VersionOf(set vclock.Set) vclock.Version {
	if set.IsPlain() {
		return vclock.Version{Past: vclock.History{Floor: VisibleSibling(set.Siblings[0]).Dot}}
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
	if slices.Contains(set.V, last) { // No no-op has followed the last write.
		return vclock.Version{Past: set.History}
	}
	past := vclock.History{Floor: set.Floor, V: slices.DeleteFunc(slices.Clone(set.V), vclock.Dot.Strong)}
	if len(receipts) > 0 {
		past = past.Add(last)
	}
	return vclock.Version{Past: past}
}

// strongSiblingIndex returns the index of the first sibling with a strong dot, or -1. All strong siblings come from
// one ballot and have the same receipts, because a ballot's record supersedes all lower ballots.
func strongSiblingIndex(set vclock.Set) int {
	return slices.IndexFunc(set.Siblings, func(s vclock.Sibling) bool { return s.Dot.Strong() })
}

// hasHeader reports whether set has a sibling that was written under a ballot and carries a Header.
func hasHeader(set vclock.Set) bool {
	i := strongSiblingIndex(set)
	return i >= 0 && headerLen(&set.Siblings[i]) > 0
}

// HasProposedValue reports whether r holds a value that was sent under a ballot. Such a value may not have been
// chosen.
func HasProposedValue(r *replica.Record) bool {
	_, found := strongSiblingOf(r)
	return found
}

// strongSiblingOf returns the first sibling with a strong dot in a record, if it has one and is not damaged.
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

// AddsNoValue reports whether a ballot's record holds only deletes, no-ops, and the older siblings that remain
// until it is chosen. A new write is recognized by the receipt for its own ballot.
func AddsNoValue(set vclock.Set) bool {
	own := func(r Receipt) bool { return r.Ballot == set.Max().Stamp }
	return !slices.ContainsFunc(distinctVersions(set.Siblings), func(s vclock.Sibling) bool {
		return !VisibleSibling(s).Tombstone && slices.ContainsFunc(decodeHeader(&s).Receipts, own)
	})
}

// WithoutSeenNoOps removes the no-op copies of the values that seen covers. A causal write that replaces a value
// must also replace its copies, although they have other dots.
func WithoutSeenNoOps(set vclock.Set, seen vclock.Version) vclock.Set {
	if strongSiblingIndex(set) >= 0 && defences.SeenSeals {
		set.Siblings = slices.DeleteFunc(slices.Clone(set.Siblings), func(s vclock.Sibling) bool { return isReproposalCoveredBy(s, seen) })
	}
	return set
}

func isReproposalCoveredBy(s vclock.Sibling, v vclock.Version) bool {
	return s.Dot.Strong() && v.Contains(VisibleSibling(s).Dot)
}

// Replace is like vclock.Set.Replace for a set that may contain no-ops. The returned version covers no re-proposed
// value that the author has not seen.
func Replace(set vclock.Set, seen vclock.Version, value vclock.Sibling) (vclock.Set, vclock.Version) {
	next, version := WithoutSeenNoOps(set, seen).Replace(seen, value)
	if slices.ContainsFunc(next.Siblings, func(s vclock.Sibling) bool { return isReproposalCoveredBy(s, version) }) {
		version = vclock.Version{Past: seen.Past, Own: value.Dot}
	}
	return next, version
}

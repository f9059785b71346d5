package replica

import (
	"encoding/binary"
	"slices"
)

// These are the steps of a tombstone GC round. In a round, the owners of some partitions agree on a timestamp, the
// horizon, up to which tombstones may be purged. One owner sends these steps to the others:
//
//   - RoundClose: stop accepting new writes at or below the horizon.
//   - RoundMerge: fetch the missing writes from every other owner, as of a time after that owner has closed.
//   - RoundRecord: persist the horizon.
//
// A step starts once all owners have answered the previous step with OK.
//
// RoundRecover is sent outside a round, by an owner that is about to recover lost data from the other owners. A write
// that the sender acknowledged may still be on its way to them, and the recovery would miss it. RoundRecover makes
// them reject such late writes. An owner replies Damaged if it has lost data too.
//
// RoundCloseHints goes to every member before a round. It keeps the horizon below all undelivered sloppy-quorum hints.
// A member replies, in Dot, with the proposed horizon, lowered if necessary to below its oldest such hint. From then
// on it refuses such hints at or below that timestamp. The round uses the lowest reply.
const (
	RoundClose      = 1
	RoundMerge      = 2
	RoundRecord     = 3
	RoundRecover    = 4
	RoundCloseHints = 5
)

// A RoundStep asks an owner to perform one step of the protocol that advances the tombstone GC horizon. Its fields
// are encoded in order, with these sizes in bytes:
//
//	Step 1 | To 8 | Epoch 8 | Stamp 8 | Round 8 | Horizon 8 | owner count 1 | UID 8 … | partition bitmap | actor 8 …
//
// The actors are the IDs that the owners currently use in version vectors, as reported in their replies to
// RoundClose. Only a RoundRecord carries them, and only if every owner reported one.
type RoundStep struct {
	Step byte
	// To, Epoch and Stamp are the receiver's UID and the sender's epoch and clock, as in [Request].
	To, Epoch, Stamp uint64
	// Round is a random ID that is shared by all steps of one attempt to advance the GC horizon.
	Round   uint64
	Horizon uint64
	// Owners holds the owners' UIDs in ascending order.
	Owners []uint64
	// Partitions is a bitmap of the partitions to which the step applies. The bitmap may be followed by the owners'
	// writer IDs; see SetActors.
	Partitions []byte
}

// SetActors adds the owners' actor IDs (their writer IDs in version vectors) to the message. The IDs have no field
// of their own, and follow the bitmap in r.Partitions. SetActors does nothing if any ID is zero, meaning unknown.
func (r *RoundStep) SetActors(ownerActorIDs []uint64) {
	if slices.Contains(ownerActorIDs, 0) {
		return
	}
	r.Partitions = slices.Clone(r.Partitions)
	r.Partitions = appendUint64s(r.Partitions, ownerActorIDs...)
}

// Actors returns the IDs that the owners use in version vectors, or nil if the message carries none. partitionCount
// is the number of partitions in the ring.
func (r *RoundStep) Actors(partitionCount int) (ownerActorIDs []uint64) {
	bits := (partitionCount + 7) / 8
	if len(r.Partitions) != bits+8*len(r.Owners) {
		return nil
	}
	for b := r.Partitions[bits:]; len(b) > 0; b = b[8:] {
		ownerActorIDs = append(ownerActorIDs, binary.LittleEndian.Uint64(b))
	}
	return ownerActorIDs
}

// Append encodes the message.
func (r *RoundStep) Append(dst []byte) []byte {
	dst = append(dst, r.Step)
	dst = appendUint64s(dst, r.To, r.Epoch, r.Stamp, r.Round, r.Horizon)
	dst = append(dst, byte(len(r.Owners)))
	dst = appendUint64s(dst, r.Owners...)
	return append(dst, r.Partitions...)
}

// DecodeRoundStep decodes the output of RoundStep.Append. Partitions alias b.
func DecodeRoundStep(b []byte) (RoundStep, error) {
	if len(b) < 42 || b[0] < RoundClose || b[0] > RoundCloseHints {
		return RoundStep{}, ErrMalformed
	}
	u := func(at int) uint64 { return binary.LittleEndian.Uint64(b[at:]) }
	r := RoundStep{Step: b[0], To: u(1), Epoch: u(9), Stamp: u(17), Round: u(25), Horizon: u(33)}
	n := int(b[41])
	if n == 0 || n > MaxOwners || len(b) < 42+8*n {
		return RoundStep{}, ErrMalformed
	}
	for i := range n {
		r.Owners = append(r.Owners, u(42+8*i))
	}
	r.Partitions = b[42+8*n:]
	return r, nil
}

// A RoundReply is an owner's reply to a [RoundStep]. It is encoded as the head of the Reply, followed by Lost.
//
// Lost is a bitmap of partitions, and is set only with status Damaged:
//   - In reply to [RoundClose], it lists the partitions in which the owner may lack data. The sender can retry
//     without them.
//   - In reply to [RoundRecover], it lists the partitions in which the owner may have lost even synced writes.
type RoundReply struct {
	Reply
	Lost []byte
}

// Append encodes the message.
func (r *RoundReply) Append(dst []byte) []byte { return append(r.AppendHead(dst), r.Lost...) }

// DecodeRoundReply decodes the output of RoundReply.Append. Lost aliases b.
func DecodeRoundReply(b []byte) (RoundReply, error) {
	head, lost, err := CutReply(b)
	return RoundReply{Reply: head, Lost: lost}, err
}

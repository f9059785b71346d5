package replica

import (
	"encoding/binary"
	"time"

	"example.com/kvstore/vclock"
)

// These ops are used for forwarded calls and causal writes. Their numbers must never change.
const (
	// OpForward asks a member to coordinate a call. It carries a ForwardRequest, and is answered by a ForwardReply.
	OpForward Op = 20
	// OpCausal replicates a causal (version vector) write that is already durable on its coordinator. The request
	// is the same as for OpWrite. The owner merges the record and returns the result in a read reply. The reply's
	// record is empty if the result equals the record sent.
	OpCausal Op = 21
)

// A Fault is the error code of a forwarded call. New codes may only be appended.
type Fault uint8

const (
	NoFault Fault = iota
	FaultConflict
	FaultTooManySiblings
	FaultUnavailable
	FaultTimeout
	FaultPartial
	FaultOverloaded
	FaultNotReady
	FaultClockSkew
	FaultNoSpace
	FaultReadOnly
	FaultInvalid
	FaultDamaged
	FaultNotOwner
	FaultStale
	// FaultBehind means that the write is too old for the owners to accept.
	FaultBehind
	FaultWrongType
	FaultOverflow
	FaultValueTooLarge
	FaultDataLoss
)

const (
	// forwardHeaderSize is the encoded size of the level, flags, TTL and version length.
	forwardHeaderSize      = 1 + 1 + 8 + 2
	forwardReplyHeaderSize = 1 + 1 + 1 + 1 + 1 + 2
	// These are the bits of a ForwardRequest's flags byte, which may also contain flagTombstone.
	flagSole     = 1 << 1
	flagMutation = 1 << 2
	flagSloppy   = 1 << 3
	flagPlain    = 1 << 4
	flagGet      = 1 << 5
	// mutationLengthSize is the size of a mutation's length prefix.
	mutationLengthSize = 4

	// MaxVersionBytes is the maximum length of the text-encoded version vector in a forwarded write. It is enough
	// for about 3,000 writers of one key.
	MaxVersionBytes = 1<<16 - 1
)

// A ForwardRequest asks a member to coordinate a read, a last-writer-wins write or a causal write. For a causal
// write the member must own the key.
//
// The encoding begins like a read [Request], and continues as follows, with sizes in bytes:
//
//	Level 1 | flags 1 | TTL 8 | length of Seen 2 | Seen, as text | Value (the rest)
//
// If the request changes a counter, set or map, Value is replaced by:
//
//	length of Mutation 4 | Mutation | Base
type ForwardRequest struct {
	// Request holds the key and the common header. Its Record and Repair fields must be unset. Its Stamp is zero if
	// the sender has no reliable clock.
	Request
	Level uint8
	// Get marks the call as a read. The fields below are then unused.
	Get bool
	// Plain marks a last-writer-wins write, which supersedes all writes with earlier timestamps.
	Plain     bool
	Tombstone bool
	// Sole makes the write fail if it would leave the key with sibling values.
	Sole bool
	// Sloppy lets hints count towards the quorum in place of owners that are down.
	Sloppy bool
	// TTL is how long after the write the value expires, by the coordinator's clock. Zero means no expiry.
	TTL time.Duration
	// Seen is the version of the key that the caller has read. A causal write supersedes that version, and a
	// last-writer-wins write gets a timestamp above it.
	Seen  vclock.Version
	Value []byte
	// Mutation, if not nil, is an encoded CRDT mutation that is sent instead of Value.
	Mutation []byte
	// Base is the record that the sender read before it requested the CRDT mutation. The coordinator merges Base
	// into its own copy first, so that the mutation applies to everything that the sender has seen.
	Base Record
}

// Body returns the bytes that must be sent after the output of AppendHead.
func (q *ForwardRequest) Body() []byte {
	if q.Mutation != nil {
		return q.Base.Value
	}
	return q.Value
}

// AppendHead encodes the request up to its Body. It fails with ErrTooLarge when
// the version is longer than MaxVersionBytes.
func (q *ForwardRequest) AppendHead(dst []byte) ([]byte, error) {
	seen, err := q.Seen.MarshalText()
	if err != nil {
		return nil, err
	}
	if len(seen) > MaxVersionBytes {
		return nil, ErrTooLarge
	}
	dst = q.AppendRead(dst)
	var flags byte
	if q.Tombstone {
		flags |= flagTombstone
	}
	if q.Sole {
		flags |= flagSole
	}
	if q.Sloppy {
		flags |= flagSloppy
	}
	if q.Mutation != nil {
		flags |= flagMutation
	}
	if q.Plain {
		flags |= flagPlain
	}
	if q.Get {
		flags |= flagGet
	}
	dst = append(dst, q.Level, flags)
	dst = binary.LittleEndian.AppendUint64(dst, uint64(q.TTL))
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(seen)))
	dst = append(dst, seen...)
	if q.Mutation != nil {
		dst = binary.LittleEndian.AppendUint32(dst, uint32(len(q.Mutation)))
		dst = appendRecordHeader(append(dst, q.Mutation...), q.Base)
	}
	return dst, nil
}

// DecodeForward decodes a forwarded call. Its slices alias b.
func DecodeForward(b []byte) (ForwardRequest, error) {
	var head Request
	rest, err := head.decodeHeaderAndKey(b)
	if err != nil {
		return ForwardRequest{}, err
	}
	if len(rest) < forwardHeaderSize || rest[1]&^(flagTombstone|flagSole|flagMutation|flagSloppy|flagPlain|flagGet) != 0 || head.Repair {
		return ForwardRequest{}, ErrMalformed
	}
	flags := rest[1]
	q := ForwardRequest{Request: head, Level: rest[0], Get: flags&flagGet != 0, Plain: flags&flagPlain != 0,
		Tombstone: flags&flagTombstone != 0, Sole: flags&flagSole != 0, Sloppy: flags&flagSloppy != 0,
		TTL: time.Duration(binary.LittleEndian.Uint64(rest[2:]))}
	if q.TTL < 0 || (q.Get && flags != flagGet) || (q.Plain && flags&(flagSole|flagMutation) != 0) {
		return ForwardRequest{}, ErrMalformed
	}
	n := int(binary.LittleEndian.Uint16(rest[10:]))
	rest = rest[forwardHeaderSize:]
	if len(rest) < n || q.Seen.UnmarshalText(rest[:n]) != nil {
		return ForwardRequest{}, ErrMalformed
	}
	rest = rest[n:]
	switch {
	case flags&flagMutation != 0:
		err = q.decodeMutation(rest)
	case (q.Tombstone || q.Get) && len(rest) > 0:
		err = ErrMalformed
	default:
		q.Value = rest
	}
	if err != nil {
		return ForwardRequest{}, err
	}
	return q, nil
}

// decodeMutation decodes the Mutation and Base fields from b.
func (q *ForwardRequest) decodeMutation(b []byte) (err error) {
	if len(b) < mutationLengthSize || q.Tombstone || q.Sole {
		return ErrMalformed
	}
	n := binary.LittleEndian.Uint32(b)
	b = b[mutationLengthSize:]
	if n == 0 || uint64(n) > uint64(len(b)) {
		return ErrMalformed
	}
	q.Mutation = b[:n:n]
	q.Base, err = decodeRecord(b[n:])
	return err
}

// A ForwardReply is the result of a forwarded call. Its encoding begins with the header of a [Reply]. If the status
// in that header is not OK, the request was refused without effect, and nothing follows. Otherwise these fields
// follow, with sizes in bytes:
//
//	Fault 1 | Unknown 1 | Required 1 | Received 1 | Alive 1 | length of Version 2 | Version | Held or Text
//
// If Fault is NoFault or FaultConflict, the last field is the record Held, which is empty after a last-writer-wins
// write. For any other fault it is the error message Text.
type ForwardReply struct {
	// Reply is the common header. Reply.Record is unused. Reply.Dot is set only for a read that found nothing, and
	// then holds the tombstone GC horizon.
	Reply
	Fault Fault
	// Unknown is set if the write failed but may still have been applied.
	Unknown bool
	// These counts explain a quorum failure: how many replies the call required, how many it received, and how many
	// of the key's owners were alive.
	Required, Received, Alive uint8
	// Version is the version of the key that a successful write returns to its caller.
	Version vclock.Version
	// Held is the merged record of the owners that answered. It is set only if Fault is NoFault or FaultConflict.
	Held Record
	Text string
}

// AppendHead encodes the reply up to the record's value.
func (p *ForwardReply) AppendHead(dst []byte) ([]byte, error) {
	dst = p.Reply.AppendHead(dst)
	if p.Status != OK {
		return dst, nil
	}
	seen, err := p.Version.MarshalText()
	if err != nil {
		return nil, err
	}
	if len(seen) > MaxVersionBytes {
		return nil, ErrTooLarge
	}
	dst = append(dst, byte(p.Fault), boolByte(p.Unknown), p.Required, p.Received, p.Alive)
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(seen)))
	dst = append(dst, seen...)
	if p.hasRecord() {
		return appendRecordHeader(dst, p.Held), nil
	}
	return append(dst, p.Text...), nil
}

func (p *ForwardReply) hasRecord() bool { return p.Fault == NoFault || p.Fault == FaultConflict }

// DecodeForwardReply decodes a reply. The record's value aliases b.
func DecodeForwardReply(b []byte) (ForwardReply, error) {
	head, b, err := CutReply(b)
	if err != nil || (head.Status == OK) != (len(b) > 0) {
		return ForwardReply{}, ErrMalformed
	}
	p := ForwardReply{Reply: head}
	if p.Status != OK {
		return p, nil
	}
	if len(b) < forwardReplyHeaderSize || b[1] > 1 {
		return ForwardReply{}, ErrMalformed
	}
	p.Fault = Fault(b[0])
	p.Unknown = b[1] == 1
	p.Required = b[2]
	p.Received = b[3]
	p.Alive = b[4]
	n := int(binary.LittleEndian.Uint16(b[5:]))
	b = b[forwardReplyHeaderSize:]
	if len(b) < n || p.Version.UnmarshalText(b[:n]) != nil {
		return ForwardReply{}, ErrMalformed
	}
	b = b[n:]
	if !p.hasRecord() {
		p.Text = string(b)
		return p, nil
	}
	if p.Held, err = decodeRecord(b); err != nil {
		return ForwardReply{}, err
	}
	return p, nil
}

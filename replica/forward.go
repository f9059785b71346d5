package replica

import (
	"encoding/binary"
	"time"

	"example.com/kvstore/vclock"
)

// Ops between coordinators. Numbers are append-only.
const (
	// OpForward asks a member to coordinate a call: a ForwardRequest, answered by a
	// ForwardReply.
	OpForward Op = 20
	// OpCausal is OpWrite for a causal write that its coordinator has synced: a
	// WriteRequest, answered like a read, with what this owner then holds, or with
	// an empty record where that is the record that was sent.
	OpCausal Op = 21
)

// Fault is why a coordinator failed. Numbers are append-only.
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
	FaultBehind // nothing so old may follow any more
	FaultWrongType
	FaultOverflow
	FaultValueTooLarge
	FaultDataLoss
)

const (
	forwardHead      = 1 + 1 + 8 + 2 // level, flags, time to live, length of the version
	forwardReplyHead = 1 + 1 + 1 + 1 + 1 + 2
	flagSole         = 1 << 1 // of a forwarded call, beside flagTomb
	flagMutation     = 1 << 2 // likewise
	flagSloppy       = 1 << 3 // likewise
	flagPlain        = 1 << 4 // likewise
	flagGet          = 1 << 5 // likewise
	mutationHead     = 4      // its length

	// MaxVersionBytes bounds the text of the version that a forwarded write names:
	// that of some 3,000 writers of one key.
	MaxVersionBytes = 1<<16 - 1
)

// A ForwardRequest asks a member to coordinate a call: a causal write, for which it must
// be an owner of the key, a plain one, or a read.
//
//	request head and key | level 1 | flags 1 | time to live 8 | length 2 | version | value (the rest)
//
// The version is in its text form. Of a mutation the rest is
//
//	length 4 | mutation | record
type ForwardRequest struct {
	// Request has no record and is no repair. Its Stamp is zero if the sender's clock is
	// wrong, or if it has none.
	Request
	Level uint8
	// Get: read the key. Nothing below has a meaning then.
	Get bool
	// Plain: the write supersedes whatever was stamped before it.
	Plain     bool
	Tombstone bool
	// Sole: refuse the write if it would leave another value beside it.
	Sole bool
	// Sloppy: hints may stand in for owners that are down.
	Sloppy bool
	// TTL is how long after the write the value expires, by the clock of its coordinator;
	// zero is never.
	TTL time.Duration
	// Seen is what a causal write supersedes; a plain one is stamped above it.
	Seen  vclock.Version
	Value []byte
	// Mutation is what the coordinator does to what it holds, instead of a value; nil
	// if there is a value. It supersedes all that the coordinator holds joined with
	// Base, which is what its author has read.
	Mutation []byte
	Base     Record
}

// Body is what follows the head.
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
		flags |= flagTomb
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
		dst = appendRecordHead(append(dst, q.Mutation...), q.Base)
	}
	return dst, nil
}

// DecodeForward decodes a forwarded call. Its slices alias b.
func DecodeForward(b []byte) (ForwardRequest, error) {
	head, rest, err := decodeRequest(b)
	if err != nil {
		return ForwardRequest{}, err
	}
	if len(rest) < forwardHead || rest[1]&^(flagTomb|flagSole|flagMutation|flagSloppy|flagPlain|flagGet) != 0 || head.Repair {
		return ForwardRequest{}, ErrMalformed
	}
	flags := rest[1]
	q := ForwardRequest{Request: head, Level: rest[0], Get: flags&flagGet != 0, Plain: flags&flagPlain != 0,
		Tombstone: flags&flagTomb != 0, Sole: flags&flagSole != 0, Sloppy: flags&flagSloppy != 0,
		TTL: time.Duration(binary.LittleEndian.Uint64(rest[2:]))}
	if q.TTL < 0 || (q.Get && flags != flagGet) || (q.Plain && flags&(flagSole|flagMutation) != 0) {
		return ForwardRequest{}, ErrMalformed
	}
	n := int(binary.LittleEndian.Uint16(rest[10:]))
	rest = rest[forwardHead:]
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

// decodeMutation reads a mutation and what its author has read.
func (q *ForwardRequest) decodeMutation(b []byte) (err error) {
	if len(b) < mutationHead || q.Tombstone || q.Sole {
		return ErrMalformed
	}
	n := binary.LittleEndian.Uint32(b)
	b = b[mutationHead:]
	if n == 0 || uint64(n) > uint64(len(b)) {
		return ErrMalformed
	}
	q.Mutation = b[:n:n]
	q.Base, err = decodeRecord(b[n:])
	return err
}

// A ForwardReply is how a forwarded call ended.
//
//	reply head | when that is OK:
//	fault 1 | unknown 1 | required 1 | received 1 | alive 1 | length 2 | version | record or text
//
// Another status than OK refuses the request before anything was done. A record
// follows NoFault and FaultConflict: what the owners that answered hold together, or
// none after a plain write. What follows another fault says it in words.
type ForwardReply struct {
	// Reply has no record. Its Dot is that of a read which found nothing.
	Reply
	Fault Fault
	// Unknown: the write may have been applied, though it failed.
	Unknown bool
	// Required answers were needed, Received came, of Alive live owners.
	Required, Received, Alive uint8
	// Version is what the writer has seen when there was no fault.
	Version vclock.Version
	// Held is the record.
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
	var unknown byte
	if p.Unknown {
		unknown = 1
	}
	dst = append(dst, byte(p.Fault), unknown, p.Required, p.Received, p.Alive)
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(seen)))
	dst = append(dst, seen...)
	if p.hasRecord() {
		return appendRecordHead(dst, p.Held), nil
	}
	return append(dst, p.Text...), nil
}

func (p *ForwardReply) hasRecord() bool { return p.Fault == NoFault || p.Fault == FaultConflict }

// DecodeForwardReply decodes a reply. The record's value aliases b.
func DecodeForwardReply(b []byte) (ForwardReply, error) {
	if len(b) < replyHead {
		return ForwardReply{}, ErrMalformed
	}
	head, err := DecodeReply(b[:replyHead])
	b = b[replyHead:]
	if err != nil || (head.Status == OK) != (len(b) > 0) {
		return ForwardReply{}, ErrMalformed
	}
	p := ForwardReply{Reply: head}
	if p.Status != OK {
		return p, nil
	}
	if len(b) < forwardReplyHead || b[1] > 1 {
		return ForwardReply{}, ErrMalformed
	}
	p.Fault = Fault(b[0])
	p.Unknown = b[1] == 1
	p.Required = b[2]
	p.Received = b[3]
	p.Alive = b[4]
	n := int(binary.LittleEndian.Uint16(b[5:]))
	b = b[forwardReplyHead:]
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

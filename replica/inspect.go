package replica

import (
	"encoding/binary"
	"math"
	"time"

	"example.com/kvstore/vclock"
)

// OpCondition asks which data a member lacks and which hints it stores. The request is encoded as for OpRead, and
// the reply is a ConditionReply. The request's key serves as an option: "g" asks the member to append a checksum of
// its access-control grants.
const OpCondition Op = 46

// A ConditionReply reports which data a member lacks and which hints it stores for other members. The encoding is,
// with sizes in bytes:
//
//	reply head | refuses 1 | length 4 | Incomplete bitmap | Needed bitmap | (UID 8 | hints 4 | partitions 4)*
//
// The length is the size of each bitmap, or 0 if both are empty. The key count (Keys) is sent in
// Reply.Dot.Stamp, and a Reply.Dot.Actor of 1 shows that it is present.
type ConditionReply struct {
	Reply
	// Refuses is set if the member currently rejects writes because its volume is full or its disk is failing or
	// hanging.
	Refuses bool
	// Incomplete and Needed are bitmaps of partitions. They have the same length, or are both nil.
	//   - Incomplete marks where the member has lost data. The member does not count as an owner there until it has
	//     recovered.
	//   - Needed marks where the member has missed writes and needs anti-entropy.
	Incomplete, Needed []byte
	// Kept counts the hints that the member stores for each other member.
	Kept []Kept
	// Keys estimates the number of live keys on the member. It is valid only if Counted is set.
	Keys    int64
	Counted bool
}

// Kept summarizes the hints that a node stores for the member whose UID is Target. Hints is their number, and
// Partitions counts the partitions whose hints were dropped for lack of space.
type Kept struct {
	Target            uint64
	Hints, Partitions uint32
}

const keptSize = 8 + 4 + 4

// Append encodes the reply.
func (p *ConditionReply) Append(dst []byte) []byte {
	head := p.Reply
	if p.Counted {
		head.Dot = vclock.Dot{Stamp: uint64(p.Keys), Actor: 1}
	}
	dst = append(head.AppendHead(dst), boolByte(p.Refuses))
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(p.Incomplete)))
	dst = append(append(dst, p.Incomplete...), p.Needed...)
	for _, k := range p.Kept {
		dst = binary.LittleEndian.AppendUint64(dst, k.Target)
		dst = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(dst, k.Hints), k.Partitions)
	}
	return dst
}

// DecodeConditionReply decodes a ConditionReply. If the status is not OK, only Reply is set. The bitmaps alias b.
func DecodeConditionReply(b []byte) (ConditionReply, error) {
	head, rest, err := CutReply(b)
	p := ConditionReply{Reply: head}
	if err != nil || p.Status != OK {
		return p, err
	}
	if len(rest) < 5 || rest[0] > 1 {
		return ConditionReply{}, ErrMalformed
	}
	if p.Dot.Actor == 1 && p.Dot.Stamp <= math.MaxInt64 {
		p.Keys = int64(p.Dot.Stamp)
		p.Counted = true
		p.Dot = vclock.Dot{}
	}
	p.Refuses = rest[0] == 1
	rest = rest[1:]
	n := int64(binary.LittleEndian.Uint32(rest))
	rest = rest[4:]
	if 2*n > int64(len(rest)) || (int64(len(rest))-2*n)%keptSize != 0 {
		return ConditionReply{}, ErrMalformed
	}
	if n > 0 {
		p.Incomplete = rest[:n]
		p.Needed = rest[n : 2*n]
	}
	for rest = rest[2*n:]; len(rest) > 0; rest = rest[keptSize:] {
		p.Kept = append(p.Kept, Kept{
			Target:     binary.LittleEndian.Uint64(rest),
			Hints:      binary.LittleEndian.Uint32(rest[8:]),
			Partitions: binary.LittleEndian.Uint32(rest[12:]),
		})
	}
	return p, nil
}

// OpExplain asks a member for diagnostics about a key. The request is a read request, and the reply is an
// ExplainReply.
const OpExplain Op = 45

// OpReach asks whether the receiver can connect to the sender's advertised address. The
// request is empty. The answer is one of the bytes below, followed by a reason if it is
// Unreached.
const OpReach Op = 47

// These are the possible replies to an OpReach connectivity check.
const (
	Reached = 1 + iota
	// Unreached means that the address is currently unreachable.
	Unreached
	// Reaching means that the attempt to connect to the sender's address is still running. The sender should ask
	// again.
	Reaching
)

// An ExplainReply holds one member's diagnostics for a key. It does not include the record. The encoding is, with
// sizes in bytes:
//
//	reply head | Owner 1 | Horizon.Closed 8 | Horizon.Recorded 8 | (UID 8 | flags 1)*
//
// Each UID with its flags is one element of Missed.
type ExplainReply struct {
	Reply
	// Owner is set if the member owns the key. Only then is the Horizon field valid.
	Owner bool
	Horizon
	// Missed lists up to MaxOwners owners that, to this member's knowledge, have missed writes to the key or its
	// partition.
	Missed []Missed
}

// A Missed describes an owner that has missed writes to a key or its partition.
type Missed struct {
	// Owner is the UID of the node that missed the writes.
	Owner uint64
	// Hint is set if the replying member stores a hint for this owner and key.
	//
	// Mark is set if the owner needs anti-entropy for the key's partition. A member reports this about an owner
	// whose hints it has dropped, or about itself while its own repair is pending.
	Hint, Mark bool
}

const (
	missedHint = 1 << 0
	missedMark = 1 << 1

	explainHeaderSize = replyHeaderSize + 1 + 8 + 8
)

// Append encodes the reply.
func (p *ExplainReply) Append(dst []byte) []byte {
	dst = p.AppendHead(dst)
	dst = append(dst, boolByte(p.Owner))
	dst = appendUint64s(dst, p.Closed, p.Recorded)
	for _, m := range p.Missed {
		flags := byte(0)
		if m.Hint {
			flags |= missedHint
		}
		if m.Mark {
			flags |= missedMark
		}
		dst = append(binary.LittleEndian.AppendUint64(dst, m.Owner), flags)
	}
	return dst
}

// DecodeExplainReply decodes an ExplainReply. If the status is not OK, only Reply is set.
func DecodeExplainReply(b []byte) (ExplainReply, error) {
	head, rest, err := CutReply(b)
	p := ExplainReply{Reply: head}
	if err != nil || p.Status != OK {
		return p, err
	}
	if len(b) < explainHeaderSize || rest[0] > 1 || (len(b)-explainHeaderSize)%9 != 0 || (len(b)-explainHeaderSize)/9 > MaxOwners {
		return ExplainReply{}, ErrMalformed
	}
	p.Owner = rest[0] == 1
	p.Closed = binary.LittleEndian.Uint64(rest[1:])
	p.Recorded = binary.LittleEndian.Uint64(rest[9:])
	for rest = rest[17:]; len(rest) > 0; rest = rest[9:] {
		if rest[8]&^(missedHint|missedMark) != 0 {
			return ExplainReply{}, ErrMalformed
		}
		p.Missed = append(p.Missed, Missed{
			Owner: binary.LittleEndian.Uint64(rest),
			Hint:  rest[8]&missedHint != 0,
			Mark:  rest[8]&missedMark != 0,
		})
	}
	return p, nil
}

// OpLoad asks how much work a member has done. The request is a read request whose key is
// ignored; the answer is a LoadReply.
const OpLoad Op = 50

// A LoadReply holds a member's load counters. Rates can be computed from two replies with the same Start. The
// encoding is, with sizes in bytes:
//
//	reply head | start 8 | uptime 8 | calls 8 | bytes 8 | CPU 8 | cores 8 | delay 8 | used 8 | free 8
type LoadReply struct {
	Reply
	Usage
}

// Usage holds a member's request counters and its CPU and disk usage. It is the body of a LoadReply.
type Usage struct {
	// Start identifies the current run of the member, and changes at each restart. Uptime, Calls and Bytes begin at
	// zero in each run.
	Start  int64
	Uptime time.Duration
	// Calls counts the calls that the member has coordinated, plus the replica writes that it has served. Bytes
	// counts its network traffic plus the bytes written to its write-ahead log.
	Calls, Bytes int64
	// CPU is the processor time that the process has used, and may wrap around. Only the ratio CPU/Cores is
	// meaningful: a member may multiply both fields by 1,000, so that Cores can express a fraction of a core.
	CPU time.Duration
	// Cores is the number of available processor cores, or 0 if unknown. It may be in thousandths of a core; see
	// CPU.
	Cores int64
	// Delay is the recent latency of writes to the member's write-ahead log.
	Delay time.Duration
	// UsedBytes and FreeBytes describe the member's volume. FreeBytes is −1 if it is unknown.
	UsedBytes, FreeBytes int64
}

// Append encodes the reply.
func (p *LoadReply) Append(dst []byte) []byte {
	// Usage has a fixed size, so encoding cannot fail.
	dst, _ = binary.Append(p.AppendHead(dst), binary.LittleEndian, p.Usage)
	return dst
}

// DecodeLoadReply decodes a LoadReply. If the status is not OK, only Reply is set.
func DecodeLoadReply(b []byte) (LoadReply, error) {
	head, rest, err := CutReply(b)
	p := LoadReply{Reply: head}
	if err != nil || p.Status != OK {
		return p, err
	}
	if n, err := binary.Decode(rest, binary.LittleEndian, &p.Usage); err != nil || n != len(rest) {
		return LoadReply{}, ErrMalformed
	}
	return p, nil
}

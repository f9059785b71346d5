package replica

import (
	"encoding/binary"
	"math"
	"time"

	"example.com/kvstore/vclock"
)

// OpCondition asks which data a member lacks and which hints it keeps. The request is a
// read request, and the answer a ConditionReply. If the key is "g", the sum of the member's grants follows it.
const OpCondition Op = 46

// A ConditionReply tells how complete the data of the members is, as far as one of them
// knows.
//
//	reply head | refuses 1 | length 4 | incomplete, a bit each | needed, a bit each | (UID 8 | hints 4 | partitions 4)*
//
// Length is that of each of the two sets; it is 0 where both are empty. The dot of the head holds
// Keys and 1, if they are Counted: older versions refuse anything behind the list.
type ConditionReply struct {
	Reply
	// Refuses says that it takes no writes now: its volume is full, or its disk fails or hangs.
	Refuses bool
	// Incomplete are the partitions of which the member lost data and does not count as
	// an owner until it has it back; Needed are those that it has to compare with the other
	// owners, since it missed writes. A bit each, of the same length, or both nil.
	Incomplete, Needed []byte
	// Kept is what it keeps for other members.
	Kept []Kept
	// Keys is about how many keys with a value it holds, if Counted. Versions up to 0.3.0 do not tell.
	Keys    int64
	Counted bool
}

// Kept is what a member keeps for the one with that UID: hints, and partitions for whose
// hints there was no room.
type Kept struct {
	Target            uint64
	Hints, Partitions uint32
}

const keptSize = 8 + 4 + 4

// Append encodes the reply.
func (p *ConditionReply) Append(dst []byte) []byte {
	var refuses byte
	if p.Refuses {
		refuses = 1
	}
	head := p.Reply
	if p.Counted {
		head.Dot = vclock.Dot{Stamp: uint64(p.Keys), Actor: 1}
	}
	dst = binary.LittleEndian.AppendUint32(append(head.AppendHead(dst), refuses), uint32(len(p.Incomplete)))
	dst = append(append(dst, p.Incomplete...), p.Needed...)
	for _, k := range p.Kept {
		dst = binary.LittleEndian.AppendUint64(dst, k.Target)
		dst = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(dst, k.Hints), k.Partitions)
	}
	return dst
}

// DecodeConditionReply decodes what Append made, or a reply that is not OK. The sets
// alias b.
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
		p.Kept = append(p.Kept, Kept{binary.LittleEndian.Uint64(rest), binary.LittleEndian.Uint32(rest[8:]), binary.LittleEndian.Uint32(rest[12:])})
	}
	return p, nil
}

// OpExplain is a read request, answered by an ExplainReply: what a member knows about a
// key, for people.
const OpExplain Op = 45

// OpReach asks whether the receiver can connect to the sender's advertised address. The
// request is empty. The answer is one of the bytes below, followed by a reason if it is
// Unreached.
const OpReach Op = 47

// Answers to OpReach.
const (
	Reached   = 1 + iota
	Unreached // for now
	Reaching  // it tries: ask again
)

// An ExplainReply tells what one member knows about a key, besides its copy.
//
//	reply head | owner 1 | promised 8 | recorded 8 | (UID 8 | flags 1)*
type ExplainReply struct {
	Reply
	// Owner says that the member owns the key; Horizon is its.
	Owner bool
	Horizon
	// Missed are owners of the key, at most MaxOwners, that it keeps something for.
	Missed []Missed
}

// A Missed is what a member keeps for an owner that missed writes of a key, or of its
// partition.
type Missed struct {
	Owner uint64 // its UID
	// Hint: a write of the key. Mark: the owner is to exchange the partition, because
	// there was no room for hints, or is the member itself and has not done so yet.
	Hint, Mark bool
}

const (
	missedHint = 1 << 0
	missedMark = 1 << 1

	explainHead = replyHead + 1 + 8 + 8
)

// Append encodes the reply.
func (p *ExplainReply) Append(dst []byte) []byte {
	dst = p.AppendHead(dst)
	owner := byte(0)
	if p.Owner {
		owner = 1
	}
	dst = binary.LittleEndian.AppendUint64(append(dst, owner), p.Promised)
	dst = binary.LittleEndian.AppendUint64(dst, p.Recorded)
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

// DecodeExplainReply decodes what Append made, or a reply that is not OK.
func DecodeExplainReply(b []byte) (ExplainReply, error) {
	head, rest, err := CutReply(b)
	p := ExplainReply{Reply: head}
	if err != nil || p.Status != OK {
		return p, err
	}
	if len(b) < explainHead || rest[0] > 1 || (len(b)-explainHead)%9 != 0 || (len(b)-explainHead)/9 > MaxOwners {
		return ExplainReply{}, ErrMalformed
	}
	p.Owner = rest[0] == 1
	p.Promised, p.Recorded = binary.LittleEndian.Uint64(rest[1:]), binary.LittleEndian.Uint64(rest[9:])
	for rest = rest[17:]; len(rest) > 0; rest = rest[9:] {
		if rest[8]&^(missedHint|missedMark) != 0 {
			return ExplainReply{}, ErrMalformed
		}
		p.Missed = append(p.Missed, Missed{Owner: binary.LittleEndian.Uint64(rest), Hint: rest[8]&missedHint != 0, Mark: rest[8]&missedMark != 0})
	}
	return p, nil
}

// OpLoad asks how much work a member has done. The request is a read request whose key is
// ignored; the answer is a LoadReply.
const OpLoad Op = 50

// A LoadReply has a member's counters. Two replies with the same Start give rates.
//
//	reply head | start 8 | uptime 8 | calls 8 | bytes 8 | CPU 8 | cores 8 | delay 8 | used 8 | free 8
type LoadReply struct {
	Reply
	Usage
}

// Usage is the body of a LoadReply. All numbers are signed.
type Usage struct {
	// Start differs between the member's starts, from which Uptime, Calls and Bytes count.
	Start        int64
	Uptime       time.Duration
	Calls, Bytes int64
	// CPU is what its process has used, on all its Cores together. Cores is 0 if that is not known.
	// Both may be multiplied by the same number, so that Cores is whole, and CPU may wrap around.
	CPU   time.Duration
	Cores int64
	// Delay is how long writes have lately taken in its log.
	Delay time.Duration
	// UsedBytes and FreeBytes are of its volume; the latter is −1 if it is not known.
	UsedBytes, FreeBytes int64
}

// Append encodes the reply.
func (p *LoadReply) Append(dst []byte) []byte {
	dst, _ = binary.Append(p.AppendHead(dst), binary.LittleEndian, p.Usage) // it has a fixed size
	return dst
}

// DecodeLoadReply decodes what Append made, or a reply that is not OK.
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

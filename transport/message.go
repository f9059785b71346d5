package transport

import (
	"encoding/binary"
	"fmt"
	"time"
)

// These are the message kinds. The values are part of the protocol and must not change.
const (
	kindOneWay = 1
	kindCall   = 2
	kindReply  = 3
	kindFail   = 4
	kindLeave  = 5
	// kindCompressed wraps a compressed message of any other kind.
	kindCompressed = 6
)

// These are the header sizes in bytes for each kind of message.
const (
	oneWayHeader = 2
	callHeader   = 14
	replyHeader  = 9
	failHeader   = 10
)

// maxFailText is the maximum length of a failure's text. Longer texts are truncated.
const maxFailText = 1 << 10

// maxCallTimeout is the longest timeout that is transmitted with a call.
const maxCallTimeout = time.Hour

// A message is the decoded content of a frame. Its body aliases the input buffer. Each kind is encoded as follows,
// with sizes in bytes:
//
//	one-way  kind 1 | op 1 | body
//	call     kind 1 | op 1 | remaining 4 (microseconds) | id 8 | body
//	reply    kind 1 | id 8 | body
//	fail     kind 1 | id 8 | code 1 | text
//	leave    kind 1 | 0 1
type message struct {
	kind uint8
	// op is the operation, or the error code if kind is kindFail.
	op        uint8
	remaining time.Duration
	id        uint64
	body      []byte
}

func appendLeaveMessage(dst []byte) []byte { return append(dst, kindLeave, 0) }

func appendOneWayHeader(dst []byte, op uint8) []byte { return append(dst, kindOneWay, op) }

func appendCallHeader(dst []byte, op uint8, remaining time.Duration, id uint64) []byte {
	dst = append(dst, kindCall, op)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(min(remaining, maxCallTimeout)/time.Microsecond))
	return binary.LittleEndian.AppendUint64(dst, id)
}

func appendReplyHeader(dst []byte, id uint64) []byte {
	return binary.LittleEndian.AppendUint64(append(dst, kindReply), id)
}

func appendFailureMessage(dst []byte, id uint64, code uint8, text string) []byte {
	dst = binary.LittleEndian.AppendUint64(append(dst, kindFail), id)
	return append(append(dst, code), text[:min(len(text), maxFailText)]...)
}

func decodeMessage(b []byte) (message, error) {
	if len(b) < oneWayHeader {
		return message{}, fmt.Errorf("%w: message of %d bytes", ErrCorrupt, len(b))
	}
	switch kind := b[0]; {
	case kind == kindOneWay:
		return message{kind: kind, op: b[1], body: b[oneWayHeader:]}, nil
	case kind == kindCall && len(b) >= callHeader:
		return message{kind: kind, op: b[1],
			remaining: time.Duration(binary.LittleEndian.Uint32(b[2:])) * time.Microsecond,
			id:        binary.LittleEndian.Uint64(b[6:]), body: b[callHeader:]}, nil
	case kind == kindReply && len(b) >= replyHeader:
		return message{kind: kind, id: binary.LittleEndian.Uint64(b[1:]), body: b[replyHeader:]}, nil
	case kind == kindLeave && len(b) == oneWayHeader && b[1] == 0:
		return message{kind: kind}, nil
	case kind == kindFail && len(b) >= failHeader:
		return message{kind: kind, id: binary.LittleEndian.Uint64(b[1:]), op: b[9], body: b[failHeader:]}, nil
	}
	return message{}, fmt.Errorf("%w: message of kind %d and %d bytes", ErrCorrupt, b[0], len(b))
}

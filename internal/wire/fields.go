package wire

import (
	"encoding/binary"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/vclock"
)

// ErrMalformed is the error of bytes that are no message.
var ErrMalformed = errs.Invalidf("a malformed message between client and node")

func appendNumber[N ~int | ~int64 | ~uint64](b []byte, n N) []byte {
	return binary.AppendUvarint(b, uint64(n))
}

func appendBytes[S string | []byte](b []byte, s S) []byte {
	return append(appendNumber(b, len(s)), s...)
}

// appendFlags appends a byte whose lowest bit is the first flag.
func appendFlags(b []byte, flags ...bool) []byte {
	var all byte
	for i, set := range flags {
		if set {
			all |= 1 << i
		}
	}
	return append(b, all)
}

func appendDot(b []byte, d vclock.Dot) []byte {
	return appendNumber(appendNumber(b, d.Stamp), d.Actor)
}

func appendHistory(b []byte, h vclock.History) []byte {
	var buf [64]byte
	return appendBytes(b, vclock.AppendHistory(buf[:0], h))
}

func appendVersion(b []byte, v *vclock.Version) []byte {
	return appendDot(appendHistory(b, v.Past), v.Own)
}

// A decoder takes fields from a message. After an error it gives zeros.
type decoder struct {
	b   []byte
	err error
}

func (r *decoder) fail() {
	r.b = nil
	r.err = ErrMalformed
}

func (r *decoder) readByte() byte {
	if len(r.b) == 0 {
		r.fail()
		return 0
	}
	first := r.b[0]
	r.b = r.b[1:]
	return first
}

// readFlags refuses bits that it does not know: they would change the meaning.
func (r *decoder) readFlags(flags ...*bool) {
	all := r.readByte()
	for i, f := range flags {
		*f = all>>i&1 == 1
	}
	if all>>len(flags) != 0 {
		r.fail()
	}
}

func (r *decoder) readNumber() uint64 {
	if len(r.b) > 0 && r.b[0] < 0x80 { // Most numbers are lengths and counts of one byte.
		return uint64(r.readByte())
	}
	n, size := binary.Uvarint(r.b)
	if size <= 0 {
		r.fail()
		return 0
	}
	r.b = r.b[size:]
	return n
}

// readCount reads how many things follow, of which each has at least a byte.
func (r *decoder) readCount(limit int) int {
	n := r.readNumber()
	if n > uint64(min(limit, len(r.b))) {
		r.fail()
		return 0
	}
	return int(n)
}

// readBytesNoCopy gives bytes that are part of the message.
func (r *decoder) readBytesNoCopy() []byte {
	n := r.readCount(len(r.b))
	b := r.b[:n]
	r.b = r.b[n:]
	return b
}

// readBytes gives a copy, or nil if that would be empty.
func (r *decoder) readBytes() []byte {
	view := r.readBytesNoCopy()
	if len(view) == 0 {
		return nil
	}
	own := make([]byte, len(view)) // This costs less than to append to nil.
	copy(own, view)
	return own
}

func (r *decoder) readString() string { return string(r.readBytesNoCopy()) }

func (r *decoder) readDot() vclock.Dot {
	return vclock.Dot{Stamp: r.readNumber(), Actor: r.readNumber()}
}

func (r *decoder) readHistory() vclock.History {
	h, err := vclock.DecodeHistory(r.readBytesNoCopy())
	if err != nil {
		r.fail()
	}
	return h
}

func (r *decoder) readVersion(v *vclock.Version) {
	v.Past, v.Own = r.readHistory(), r.readDot()
	if !v.Own.IsZero() && v.Past.Contains(v.Own) {
		r.fail()
	}
}

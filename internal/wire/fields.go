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
	var room [64]byte
	return appendBytes(b, vclock.AppendHistory(room[:0], h))
}

func appendVersion(b []byte, v *vclock.Version) []byte {
	return appendDot(appendHistory(b, v.Past), v.Own)
}

// A reader takes fields from a message. After an error it gives zeros.
type reader struct {
	b   []byte
	err error
}

func (r *reader) fail() {
	r.b = nil
	r.err = ErrMalformed
}

func (r *reader) byte() byte {
	if len(r.b) == 0 {
		r.fail()
		return 0
	}
	first := r.b[0]
	r.b = r.b[1:]
	return first
}

// flags refuses bits that it does not know: they would change the meaning.
func (r *reader) flags(flags ...*bool) {
	all := r.byte()
	for i, f := range flags {
		*f = all>>i&1 == 1
	}
	if all>>len(flags) != 0 {
		r.fail()
	}
}

func (r *reader) number() uint64 {
	if len(r.b) > 0 && r.b[0] < 0x80 { // Most numbers are lengths and counts of one byte.
		return uint64(r.byte())
	}
	n, size := binary.Uvarint(r.b)
	if size <= 0 {
		r.fail()
		return 0
	}
	r.b = r.b[size:]
	return n
}

// count reads how many things follow, of which each has at least a byte.
func (r *reader) count(limit int) int {
	n := r.number()
	if n > uint64(min(limit, len(r.b))) {
		r.fail()
		return 0
	}
	return int(n)
}

// view gives bytes that are part of the message.
func (r *reader) view() []byte {
	n := r.count(len(r.b))
	b := r.b[:n]
	r.b = r.b[n:]
	return b
}

// bytes gives a copy, or nil if that would be empty.
func (r *reader) bytes() []byte {
	view := r.view()
	if len(view) == 0 {
		return nil
	}
	own := make([]byte, len(view)) // This costs less than to append to nil.
	copy(own, view)
	return own
}

func (r *reader) string() string { return string(r.view()) }

func (r *reader) dot() vclock.Dot { return vclock.Dot{Stamp: r.number(), Actor: r.number()} }

func (r *reader) history() vclock.History {
	h, err := vclock.DecodeHistory(r.view())
	if err != nil {
		r.fail()
	}
	return h
}

func (r *reader) version(v *vclock.Version) {
	v.Past, v.Own = r.history(), r.dot()
	if !v.Own.IsZero() && v.Past.Contains(v.Own) {
		r.fail()
	}
}

package wire

import (
	"encoding/binary"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/vclock"
)

// ErrMalformed is returned for bytes that are not a valid message.
var ErrMalformed = errs.Invalidf("a malformed message between client and node")

func appendUvarint[N ~int | ~int64 | ~uint64](b []byte, n N) []byte {
	return binary.AppendUvarint(b, uint64(n))
}

func appendBytes[S string | []byte](b []byte, s S) []byte {
	return append(appendUvarint(b, len(s)), s...)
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
	return appendUvarint(appendUvarint(b, d.Stamp), d.Actor)
}

func appendHistory(b []byte, h vclock.History) []byte {
	var buf [64]byte
	return appendBytes(b, vclock.AppendHistory(buf[:0], h))
}

func appendVersion(b []byte, v *vclock.Version) []byte {
	return appendDot(appendHistory(b, v.Past), v.Own)
}

// A decoder reads the fields of a message in order. After an error, all reads return zero values.
type decoder struct {
	b   []byte
	err error
	// packsResults makes the decoder copy small keys and values into shared blocks, to save allocations. Keys never
	// share a block with values, because callers often keep only the keys.
	packsResults bool
	keys, values blockAllocator
}

func (r *decoder) markMalformed() {
	r.b = nil
	r.err = ErrMalformed
}

func (r *decoder) readByte() byte {
	if len(r.b) == 0 {
		r.markMalformed()
		return 0
	}
	first := r.b[0]
	r.b = r.b[1:]
	return first
}

// readFlags decodes one byte into flags, lowest bit first. Unknown bits are an error, because they could change the
// meaning of the message.
func (r *decoder) readFlags(flags ...*bool) {
	all := r.readByte()
	for i, f := range flags {
		*f = all>>i&1 == 1
	}
	if all>>len(flags) != 0 {
		r.markMalformed()
	}
}

func (r *decoder) readUvarint() uint64 {
	if len(r.b) > 0 && r.b[0] < 0x80 {
		// Fast path: most numbers are lengths and counts that fit into one byte.
		return uint64(r.readByte())
	}
	n, size := binary.Uvarint(r.b)
	if size <= 0 {
		r.markMalformed()
		return 0
	}
	r.b = r.b[size:]
	return n
}

// readListLength reads the length of a list. It fails if the length exceeds limit or the number of remaining bytes,
// since each element takes at least one byte.
func (r *decoder) readListLength(limit int) int {
	n := r.readUvarint()
	if n > uint64(min(limit, len(r.b))) {
		r.markMalformed()
		return 0
	}
	return int(n)
}

// readBytesNoCopy reads a length-prefixed byte string. The result shares memory with the message.
func (r *decoder) readBytesNoCopy() []byte {
	n := r.readListLength(len(r.b))
	b := r.b[:n]
	r.b = r.b[n:]
	return b
}

// readBytes reads a length-prefixed byte string and returns a copy, or nil if the string is empty.
func (r *decoder) readBytes() []byte { return cloneOrNil(r.readBytesNoCopy()) }

func cloneOrNil(view []byte) []byte {
	if len(view) == 0 {
		return nil
	}
	own := make([]byte, len(view)) // make and copy are faster than appending to nil.
	copy(own, view)
	return own
}

func (r *decoder) readString() string { return string(r.readBytesNoCopy()) }

func (r *decoder) readDot() vclock.Dot {
	return vclock.Dot{Stamp: r.readUvarint(), Actor: r.readUvarint()}
}

func (r *decoder) readHistory() vclock.History {
	h, err := vclock.DecodeHistory(r.readBytesNoCopy())
	if err != nil {
		r.markMalformed()
	}
	return h
}

func (r *decoder) readVersion(v *vclock.Version) {
	v.Past = r.readHistory()
	v.Own = r.readDot()
	if !v.Own.IsZero() && v.Past.Contains(v.Own) {
		r.markMalformed()
	}
}

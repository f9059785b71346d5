package vclock

import (
	"encoding/base64"
	"fmt"
)

// textEncoding is strict, so each value has exactly one text form. It uses only letters, digits, '-' and '_', which
// are safe in URLs and HTTP entity tags.
var textEncoding = base64.RawURLEncoding.Strict()

// MarshalText returns the canonical text form of h, which consists of letters, digits, '-' and '_'. It takes 24
// characters for a last-writer-wins write, and 64 more for every 3 version vector entries.
func (h History) MarshalText() ([]byte, error) {
	return textEncoding.AppendEncode(nil, AppendHistory(nil, h)), nil
}

// UnmarshalText decodes the output of MarshalText. For any other input it returns ErrMalformed or ErrLimit and
// leaves h unchanged.
func (h *History) UnmarshalText(b []byte) error {
	r := textReader(b)
	g := r.readHistory()
	r.expectEnd()
	if r.err == nil {
		*h = g
	}
	return r.err
}

// MarshalText returns the canonical text form of v, which consists of letters, digits, '-' and '_'. It encodes the
// history that the client read, followed by the dot of the client's own write if v has one.
func (v Version) MarshalText() ([]byte, error) {
	b := AppendHistory(nil, v.Past)
	if !v.Own.IsZero() {
		b = appendDot(b, v.Own)
	}
	return textEncoding.AppendEncode(nil, b), nil
}

// UnmarshalText decodes the output of MarshalText. For any other input it returns ErrMalformed or ErrLimit and
// leaves v unchanged.
func (v *Version) UnmarshalText(b []byte) error {
	r := textReader(b)
	u := Version{Past: r.readHistory()}
	if r.off < len(r.b) {
		u.Own = r.readDot()
		if u.Past.Contains(u.Own) {
			r.fail("a dot that the history contains")
		}
	}
	r.expectEnd()
	if r.err == nil {
		*v = u
	}
	return r.err
}

func textReader(b []byte) reader {
	raw, err := textEncoding.AppendDecode(nil, b)
	// The base64 decoder skips newlines, so compare the lengths to reject them.
	if err != nil || textEncoding.EncodedLen(len(raw)) != len(b) {
		return reader{err: fmt.Errorf("%w: not the text of a version", ErrMalformed)}
	}
	return reader{b: raw}
}

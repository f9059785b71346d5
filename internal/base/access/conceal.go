package access

import (
	"math/bits"
	"regexp"
)

// A listing passes over keys that its caller may not see. This file keeps them out of its errors and
// its cursors.

// quoted also matches what is left of a quotation in a message that was cut short.
var quoted = regexp.MustCompile(`"(?:[^"\\]|\\.?)*(?:"|$)`)

// WithoutKeys blanks all that may be a key in a message. Messages always quote those.
func WithoutKeys(text string) string { return quoted.ReplaceAllString(text, `"…"`) }

// Conceal gives the error of a scan or a watch as the caller may have it. That error may name the key at
// which the node was reading.
func (c *Caller) Conceal(err error) error {
	if err == nil || c.SeesAll() {
		return err
	}
	return concealed{err}
}

// A concealed error travels to a client as its text and its kinds. The error that it wraps still has the
// key in its fields, so nothing that answers a caller may take those from errors.As.
type concealed struct{ error }

func (e concealed) Error() string { return WithoutKeys(e.error.Error()) }
func (e concealed) Unwrap() error { return e.error }

// Blur gives a token at which a scan can go on that has read from one token to another. The latter may be
// the hash of a key that the caller must not see, and a short key can be computed from its hash. So Blur
// rounds it down, by less than a sixteenth of the way, which is then read again.
func (c *Caller) Blur(from, to uint64) uint64 {
	if to <= from || c.SeesAll() {
		return to
	}
	return to &^ (1<<bits.Len64((to-from)/32) - 1)
}

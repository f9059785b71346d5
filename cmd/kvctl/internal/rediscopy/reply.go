package rediscopy

import (
	"strconv"
	"strings"
)

// A cappedReply receives a raw reply of unknown size. It counts all bytes, but discards those beyond its limit.
type cappedReply struct {
	limit int
	size  int64
	text  strings.Builder
}

func (r *cappedReply) Write(p []byte) (int, error) {
	r.size += int64(len(p))
	if r.size <= int64(r.limit) {
		r.text.Write(p)
	}
	return len(p), nil
}

// parseStrings parses a raw reply, and reports whether it is an array of strings.
func parseStrings(reply string) (elements []string, ok bool) {
	count, rest, ok := cutLength(reply, "*")
	if !ok {
		return nil, false
	}
	elements = make([]string, count)
	for i := range elements {
		n, body, ok := cutLength(rest, "$")
		if !ok {
			return nil, false
		}
		elements[i] = body[:n]
		rest = strings.TrimPrefix(body[n:], "\r\n")
	}
	return elements, rest == ""
}

// cutLength parses a length header such as "$5" at the start of text, and returns the length and the remaining
// text. ok is false if the header is malformed or n exceeds len(rest).
func cutLength(text, marker string) (n int, rest string, ok bool) {
	line, rest, _ := strings.Cut(text, "\r\n")
	digits, hasMarker := strings.CutPrefix(line, marker)
	n, err := strconv.Atoi(digits)
	return n, rest, hasMarker && err == nil && n >= 0 && n <= len(rest)
}

package check

import (
	"bytes"
	"fmt"
	"hash/fnv"
)

// NewTestValue returns a self-describing test value that contains key, id and a checksum, padded to size bytes. id must be
// unique within the history.
func NewTestValue(key string, id, size int) []byte {
	b := fmt.Appendf(nil, "%s #%d ", key, id)
	for i := len(b); i < size-17; i++ {
		b = append(b, "0123456789abcdef"[(i*7+id)&15])
	}
	return fmt.Appendf(b, "=%016x", checksum(b))
}

func checksum(b []byte) uint64 {
	h := fnv.New64a()
	h.Write(b)
	return h.Sum64()
}

// IsIntactTestValue reports whether b is an uncorrupted result of NewTestValue for the given key.
func IsIntactTestValue(key string, b []byte) bool {
	i := len(b) - 17
	return i >= 0 && bytes.Equal(b[i:], fmt.Appendf(nil, "=%016x", checksum(b[:i]))) && bytes.HasPrefix(b, []byte(key+" #"))
}

// abbreviateValue quotes just enough of a value to identify it in a message.
func abbreviateValue(b []byte) string {
	const maxBytes = 40
	if i := bytes.IndexByte(b, '#'); i >= 0 && i < maxBytes {
		if j := bytes.IndexByte(b[i:], ' '); j > 0 {
			return fmt.Sprintf("%q…(%d bytes)", b[:i+j], len(b))
		}
	}
	if len(b) > maxBytes {
		return fmt.Sprintf("%q…(%d bytes)", b[:maxBytes], len(b))
	}
	return fmt.Sprintf("%q", b)
}

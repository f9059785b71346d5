package crdt

import "strconv"

// ParseCount parses decimal text as the value of a counter. It accepts an int64 only as strconv.FormatInt writes
// it, so that a counter can reproduce the text exactly: "7" and "-7" are valid, but "007", "+7" and "7.0" are not.
func ParseCount(text []byte) (n int64, ok bool) {
	var buf [len("-9223372036854775808")]byte
	if len(text) == 0 || len(text) > len(buf) {
		return 0, false
	}
	if first := text[0]; first != '-' && (first < '0' || first > '9') {
		// Most text ends here, which saves ParseInt from allocating an error.
		return 0, false
	}
	n, err := strconv.ParseInt(string(text), 10, 64)
	if err != nil || string(strconv.AppendInt(buf[:0], n, 10)) != string(text) {
		return 0, false
	}
	return n, true
}

package gateway

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"io"
	"unicode/utf8"

	"example.com/kvstore"
	"example.com/kvstore/internal/web/itemjson"
)

// pieceBytes is how much of a value is encoded at a time. It is a multiple of 3, for base64.
const pieceBytes = 12 << 10

// An item is a kvstore.Item in JSON.
type item struct {
	itemjson.Item[text]
	Siblings []item `json:"siblings,omitempty"`
}

// A line is JSON whose values are encoded while it is written, so that they are not copied.
type line struct {
	frame  []byte   // with null in their places
	values [][]byte // in the order of those
}

func lineOf(it kvstore.Item) (l line) {
	frame, _ := json.Marshal(l.add(it)) // it fails only beyond the year 9999, which no TTL reaches
	l.frame = append(frame, '\n')
	return l
}

// add gives the item without its values, which it keeps.
func (l *line) add(it kvstore.Item) item {
	out := item{Item: itemjson.Of[text](it)}
	if it.Found() {
		l.values = append(l.values, it.Value)
	}
	for _, sibling := range it.Siblings() {
		sibling.Key = ""
		out.Siblings = append(out.Siblings, l.add(sibling))
	}
	return out
}

func (l line) write(w io.Writer) error {
	const field, null = `"value":`, "null" // within a string the quotes would be escaped
	var b []byte
	rest := l.frame
	for _, value := range l.values {
		at := bytes.Index(rest, []byte(field+null)) + len(field)
		var err error
		if b, err = writeText(w, append(b, rest[:at]...), value); err != nil {
			return err
		}
		rest = rest[at+len(null):]
	}
	_, err := w.Write(append(b, rest...))
	return err
}

// writeText appends what text.MarshalJSON makes of value to b, which it empties into w as it grows.
func writeText(w io.Writer, b, value []byte) ([]byte, error) {
	readable := utf8.Valid(value)
	begin := `{"base64":"`
	end := `"}`
	if readable {
		begin = `"`
		end = `"`
	}
	for b = append(b, begin...); len(value) > 0; {
		n := min(len(value), pieceBytes)
		if readable {
			for n < len(value) && !utf8.RuneStart(value[n]) {
				n--
			}
			quoted, _ := json.Marshal(string(value[:n])) // any string can be
			b = append(b, quoted[1:len(quoted)-1]...)
		} else {
			b = base64.StdEncoding.AppendEncode(b, value[:n])
		}
		value = value[n:]
		if len(b) >= pieceBytes {
			if _, err := w.Write(b); err != nil {
				return nil, err
			}
			b = b[:0]
		}
	}
	return append(b, end...), nil
}

// sizeOf is the memory of the item's values.
func sizeOf(it kvstore.Item) int {
	size := len(it.Value)
	for _, sibling := range it.Siblings() {
		size += len(sibling.Value)
	}
	return size
}

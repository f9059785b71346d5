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

// encodeChunkBytes is how much of a value is encoded at a time. It is a multiple of 3, for base64.
const encodeChunkBytes = 12 << 10

// An jsonItem is a kvstore.Item in JSON.
type jsonItem struct {
	itemjson.Item[jsonBytes]
	Siblings []jsonItem `json:"siblings,omitempty"`
}

// A jsonTemplate is JSON whose values are encoded while it is written, so that they are not copied.
type jsonTemplate struct {
	skeleton []byte   // with null in their places
	values   [][]byte // in the order of those
}

func itemTemplate(it kvstore.Item) (l jsonTemplate) {
	frame, _ := json.Marshal(l.extractValues(it)) // it fails only beyond the year 9999, which no TTL reaches
	l.skeleton = append(frame, '\n')
	return l
}

// extractValues gives the item without its values, which it keeps.
func (t *jsonTemplate) extractValues(it kvstore.Item) jsonItem {
	out := jsonItem{Item: itemjson.Of[jsonBytes](it)}
	if it.Found() {
		t.values = append(t.values, it.Value)
	}
	for _, sibling := range it.Siblings() {
		sibling.Key = ""
		out.Siblings = append(out.Siblings, t.extractValues(sibling))
	}
	return out
}

func (t jsonTemplate) write(w io.Writer) error {
	const field, null = `"value":`, "null" // within a string the quotes would be escaped
	var b []byte
	rest := t.skeleton
	for _, value := range t.values {
		at := bytes.Index(rest, []byte(field+null)) + len(field)
		var err error
		if b, err = writeJSONBytes(w, append(b, rest[:at]...), value); err != nil {
			return err
		}
		rest = rest[at+len(null):]
	}
	_, err := w.Write(append(b, rest...))
	return err
}

// writeJSONBytes appends what text.MarshalJSON makes of value to b, which it empties into w as it grows.
func writeJSONBytes(w io.Writer, b, value []byte) ([]byte, error) {
	readable := utf8.Valid(value)
	begin := `{"base64":"`
	end := `"}`
	if readable {
		begin = `"`
		end = `"`
	}
	for b = append(b, begin...); len(value) > 0; {
		n := min(len(value), encodeChunkBytes)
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
		if len(b) >= encodeChunkBytes {
			if _, err := w.Write(b); err != nil {
				return nil, err
			}
			b = b[:0]
		}
	}
	return append(b, end...), nil
}

// totalValueBytes is the memory of the item's values.
func totalValueBytes(it kvstore.Item) int {
	size := len(it.Value)
	for _, sibling := range it.Siblings() {
		size += len(sibling.Value)
	}
	return size
}

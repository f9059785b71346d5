package records

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"example.com/kvstore"
)

const (
	// percentEncoding in the encoding column marks a CSV row whose key and value use escapes such as %3D.
	percentEncoding = "percent"
	// failedExport is written as the last line of an incomplete export.
	failedExport = "kvctl: this export is incomplete"

	bufferBytes = 64 << 10
	// heldBackBytes is the number of trailing bytes that Write withholds until more output follows. If the process
	// is killed, the file then ends with an incomplete record, which an import detects.
	heldBackBytes = 2
)

// An Object is the JSON form of a record. Group, Key and Value are each a string or a base64 object, as returned by
// TextOrBase64.
type Object struct {
	// Group is the key's group, or nil. If it is set, Key is the name within the group. Exported files use KeyGroup
	// instead.
	Group    any       `json:"group,omitempty"`
	KeyGroup any       `json:"key_group,omitempty"`
	Key      any       `json:"key"`
	Value    any       `json:"value,omitempty"`
	Expires  time.Time `json:"expires,omitzero"`
	// Type and Content describe a counter, set or map for other programs. Value is its encoded state.
	Type    string          `json:"type,omitempty"`
	Content json.RawMessage `json:"content,omitempty"`
}

// JSONObject returns the record's JSON form.
func (r Record) JSONObject() Object {
	o := Object{Key: TextOrBase64(r.Key), Value: TextOrBase64(r.Value), Expires: r.Expires.UTC()}
	if group, name, ok := kvstore.SplitKey(r.Key); ok {
		o.Group = TextOrBase64(string(group))
		o.Key = TextOrBase64(name)
	}
	return o
}

// jsonObjectForExport returns the JSON form used in exported files, which store the group under groupField.
func (r Record) jsonObjectForExport() Object {
	o := r.JSONObject()
	o.KeyGroup = o.Group
	o.Group = nil
	kind, content := describeValue(r.Value, JSONL)
	o.Type = kind
	o.Content = json.RawMessage(content)
	return o
}

// TextOrBase64 returns the JSON value for s: a string if s is text, and {"base64": "..."} otherwise. Unlike
// report.Text, it does not count control characters as text.
func TextOrBase64(s string) any {
	if utf8.ValidString(s) && !strings.ContainsFunc(s, isControl) {
		return s
	}
	return map[string][]byte{"base64": []byte(s)}
}

// marshalJSON is like json.Marshal, but does not escape HTML.
func marshalJSON(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSpace(b.Bytes()), err
}

func isControl(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\r' && r != '\t' }

// A Writer writes records in a form that a Reader can read back. Call Flush or Abort after the last record. Until
// then the output ends in the middle of a record, so the file of a killed process does not look complete.
type Writer struct {
	file    io.Writer
	buffer  bytes.Buffer
	json    *json.Encoder
	csv     *csv.Writer
	columns Columns
}

// Columns selects the optional columns of a CSV file.
type Columns struct {
	// Group adds a first column for the key's group. Without it, keys in a group are written in their raw encoding.
	Group bool
	// Content adds two last columns for the type and the readable content of counters, sets and maps.
	Content bool
}

// NewWriter returns a Writer that writes to file in the given format.
func NewWriter(file io.Writer, f Format) *Writer { return NewWriterWithColumns(file, f, Columns{}) }

// NewWriterWithColumns is like NewWriter, but adds optional columns to CSV.
func NewWriterWithColumns(file io.Writer, f Format, columns Columns) *Writer {
	w := &Writer{file: file, columns: columns}
	if f == JSONL {
		w.json = json.NewEncoder(&w.buffer)
		w.json.SetEscapeHTML(false)
		return w
	}
	w.csv = csv.NewWriter(&w.buffer)
	if f == TSV {
		w.csv.Comma = '\t'
	}
	w.writeRow(groupField, "key", "value", "expires", "encoding", "type", "content")
	return w
}

// Write adds a record.
func (w *Writer) Write(r Record) error {
	if w.json == nil {
		group, name, _ := kvstore.SplitKey(r.Key)
		if !w.columns.Group || group == "" {
			// Write the full key in the key column. This includes a key whose group is named "", because an empty
			// group cell is read as no group.
			group = ""
			name = r.Key
		}
		cells, encoding := encodeCells(string(group), name, r.Value)
		expires := ""
		if !r.Expires.IsZero() {
			expires = r.Expires.UTC().Format(time.RFC3339Nano)
		}
		kind, content := describeValue(r.Value, CSV)
		w.writeRow(cells[0], cells[1], cells[2], expires, encoding, kind, content)
	} else if err := w.json.Encode(r.jsonObjectForExport()); err != nil {
		return err
	}
	if w.buffer.Len() < bufferBytes {
		return nil
	}
	_, err := w.file.Write(w.buffer.Next(w.buffer.Len() - heldBackBytes))
	return err
}

// writeRow writes a CSV row. It drops the cells of optional columns that the file lacks. Writing to the buffer
// cannot fail.
func (w *Writer) writeRow(cells ...string) {
	if !w.columns.Content {
		cells = cells[:len(cells)-2]
	}
	if !w.columns.Group {
		cells = cells[1:]
	}
	w.csv.Write(cells)
	w.csv.Flush()
}

// Flush writes all buffered data to the file.
func (w *Writer) Flush() error {
	_, err := w.buffer.WriteTo(w.file)
	return err
}

// Abort marks the file as incomplete and flushes it. The marker line has an unterminated quote, which is an error
// in both JSON and CSV.
func (w *Writer) Abort() error {
	w.buffer.WriteString(`"` + failedExport + "\n")
	return w.Flush()
}

// encodeCells returns the CSV cells for a group, key and value, and the name of their encoding.
func encodeCells(group, key, value string) (cells [3]string, encoding string) {
	cells = [...]string{group, key, value}
	if escapeCell(group) == group && escapeCell(key) == key && escapeCell(value) == value && countUsedCells([]string{key}) > 0 {
		return cells, ""
	}
	for i, cell := range cells {
		cells[i] = escapeCell(strings.ReplaceAll(cell, "%", "%25"))
	}
	return cells, percentEncoding
}

// escapeCell percent-encodes non-text bytes, and characters that would start a formula in a spreadsheet. A formula
// can start at the beginning of the cell, or wherever a spreadsheet that expects another delimiter would split the
// cell.
func escapeCell(cell string) string {
	var b strings.Builder
	b.Grow(len(cell))
	for atStart := true; cell != ""; {
		r, n := utf8.DecodeRuneInString(cell)
		if isControl(r) || r == '\r' || r == '\ufeff' || r == utf8.RuneError || (atStart && strings.ContainsRune("=+-@\t＝＋－＠", r)) {
			for i := range n {
				fmt.Fprintf(&b, "%%%02X", cell[i])
			}
		} else {
			b.WriteString(cell[:n])
		}
		atStart = strings.ContainsRune(",;\t\n", r) || (atStart && (r == '"' || unicode.IsSpace(r)))
		cell = cell[n:]
	}
	return b.String()
}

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
	// percentEncoding is the encoding of a CSV row whose key and value have escapes such as %3D.
	percentEncoding = "percent"
	// failedExport is the last line of a file that lacks records.
	failedExport = "kvctl: this export is incomplete"

	bufferBytes = 64 << 10
	// heldBackBytes are the line end and the byte before it, without which no record is read.
	heldBackBytes = 2
)

// An Object is a record in JSON. Group, Key and Value are made by Bytes.
type Object struct {
	// Group is nil, or Key is a name in it. A file that is to be imported has it as KeyGroup.
	Group    any       `json:"group,omitempty"`
	KeyGroup any       `json:"key_group,omitempty"`
	Key      any       `json:"key"`
	Value    any       `json:"value,omitempty"`
	Expires  time.Time `json:"expires,omitzero"`
}

// Object gives the record's JSON form.
func (r Record) Object() Object {
	o := Object{Key: Bytes(r.Key), Value: Bytes(r.Value), Expires: r.Expires.UTC()}
	if group, name, ok := kvstore.SplitKey(r.Key); ok {
		o.Group, o.Key = Bytes(string(group)), Bytes(name)
	}
	return o
}

// fileObject is Object as a file has it: see groupField.
func (r Record) fileObject() Object {
	o := r.Object()
	o.Group, o.KeyGroup = nil, o.Group
	return o
}

// Bytes gives text as it is, and anything else as {"base64": "..."}, like the HTTP gateway.
func Bytes(s string) any {
	if utf8.ValidString(s) && !strings.ContainsFunc(s, isControl) {
		return s
	}
	return map[string][]byte{"base64": []byte(s)}
}

func isControl(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\r' && r != '\t' }

// A Writer writes records so that a Reader gives them back. Flush or Abort must follow the last.
// Until then what it has written ends in the middle of a record, so the file of a process that
// was killed does not look whole.
type Writer struct {
	file   io.Writer
	buffer bytes.Buffer
	json   *json.Encoder
	csv    *csv.Writer
	groups bool // the first column is that of groups
}

// NewWriter begins a file.
func NewWriter(file io.Writer, f Format) *Writer { return newWriter(file, f, false) }

// NewGroupWriter is NewWriter, but gives CSV a column for groups. Without it the key of a group is
// written as the bytes that it is.
func NewGroupWriter(file io.Writer, f Format) *Writer { return newWriter(file, f, true) }

func newWriter(file io.Writer, f Format, groups bool) *Writer {
	w := &Writer{file: file, groups: groups}
	if f == JSONL {
		w.json = json.NewEncoder(&w.buffer)
		w.json.SetEscapeHTML(false)
		return w
	}
	w.csv = csv.NewWriter(&w.buffer)
	if f == TSV {
		w.csv.Comma = '\t'
	}
	w.writeRow(groupField, "key", "value", "expires", "encoding")
	return w
}

// Write adds a record.
func (w *Writer) Write(r Record) error {
	if w.json == nil {
		group, name, _ := kvstore.SplitKey(r.Key)
		if !w.groups || group == "" { // an empty cell says that there is none
			group = ""
			name = r.Key
		}
		cells, encoding := encodeCells(string(group), name, r.Value)
		expires := ""
		if !r.Expires.IsZero() {
			expires = r.Expires.UTC().Format(time.RFC3339Nano)
		}
		w.writeRow(cells[0], cells[1], cells[2], expires, encoding)
	} else if err := w.json.Encode(r.fileObject()); err != nil {
		return err
	}
	if w.buffer.Len() < bufferBytes {
		return nil
	}
	_, err := w.file.Write(w.buffer.Next(w.buffer.Len() - heldBackBytes))
	return err
}

// writeRow takes the cell of the group first. It cannot fail, since it writes to the buffer.
func (w *Writer) writeRow(cells ...string) {
	if !w.groups {
		cells = cells[1:]
	}
	w.csv.Write(cells)
	w.csv.Flush()
}

// Flush writes what is buffered.
func (w *Writer) Flush() error {
	_, err := w.buffer.WriteTo(w.file)
	return err
}

// Abort is Flush for a file that lacks records. The open quote of its last line is an error in
// JSON and in CSV.
func (w *Writer) Abort() error {
	w.buffer.WriteString(`"` + failedExport + "\n")
	return w.Flush()
}

// encodeCells gives the cells of a group, a key and a value, and the name of their encoding.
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

// escapeCell hides what is no text, and what would begin a formula in a spreadsheet: at the start
// of the cell, or where one that expects another delimiter would split it.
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

package records

import (
	"bufio"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"
)

// percent is the encoding of a CSV row whose key and value have escapes such as %3D.
const percent = "percent"

// An Object is a record in JSON. Key and Value are made by Bytes.
type Object struct {
	Key     any       `json:"key"`
	Value   any       `json:"value,omitempty"`
	Expires time.Time `json:"expires,omitzero"`
}

// Object gives the record's JSON form.
func (r Record) Object() Object { return Object{Bytes(r.Key), Bytes(r.Value), r.Expires.UTC()} }

// Bytes gives text as it is, and anything else as {"base64": "..."}, like the HTTP gateway.
func Bytes(s string) any {
	if utf8.ValidString(s) && !strings.ContainsFunc(s, isControl) {
		return s
	}
	return map[string][]byte{"base64": []byte(s)}
}

func isControl(r rune) bool { return unicode.IsControl(r) && r != '\n' && r != '\r' && r != '\t' }

// A Writer writes records so that a Reader gives them back. Flush must follow the last.
type Writer struct {
	out  *bufio.Writer
	json *json.Encoder
	csv  *csv.Writer
}

// NewWriter begins a file.
func NewWriter(file io.Writer, f Format) *Writer {
	w := &Writer{out: bufio.NewWriterSize(file, 64<<10)}
	if f == JSONL {
		w.json = json.NewEncoder(w.out)
		w.json.SetEscapeHTML(false)
		return w
	}
	if w.csv = csv.NewWriter(w.out); f == TSV {
		w.csv.Comma = '\t'
	}
	w.csv.Write([]string{"key", "value", "expires", "encoding"}) // an error stays in out
	return w
}

// Write adds a record.
func (w *Writer) Write(r Record) error {
	if w.json != nil {
		return w.json.Encode(r.Object())
	}
	key, value, expires, encoding := r.Key, r.Value, "", ""
	if !r.Expires.IsZero() {
		expires = r.Expires.UTC().Format(time.RFC3339Nano)
	}
	if escape(key) != key || escape(value) != value || width([]string{key}) == 0 {
		key, value = strings.ReplaceAll(key, "%", "%25"), strings.ReplaceAll(value, "%", "%25")
		key, value, encoding = escape(key), escape(value), percent
	}
	return w.csv.Write([]string{key, value, expires, encoding})
}

// Flush writes what is buffered.
func (w *Writer) Flush() error {
	if w.csv != nil {
		w.csv.Flush()
	}
	return w.out.Flush()
}

// escape hides what is no text, and what would begin a formula in a spreadsheet: at the start
// of the cell, or where one that expects another delimiter would split it.
func escape(cell string) string {
	var b strings.Builder
	b.Grow(len(cell))
	for atStart := true; cell != ""; {
		r, n := utf8.DecodeRuneInString(cell)
		if isControl(r) || r == '\r' || r == '\ufeff' || r == utf8.RuneError || atStart && strings.ContainsRune("=+-@\t＝＋－＠", r) {
			for i := range n {
				fmt.Fprintf(&b, "%%%02X", cell[i])
			}
		} else {
			b.WriteString(cell[:n])
		}
		atStart = strings.ContainsRune(",;\t\n", r) || atStart && (r == '"' || unicode.IsSpace(r))
		cell = cell[n:]
	}
	return b.String()
}

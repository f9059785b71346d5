package records

import (
	"bufio"
	"bytes"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"strings"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
)

const (
	// MaxRecordBytes bounds the text of one record. The largest value that a node can hold
	// fits with every byte escaped. A longer record is refused without being kept.
	MaxRecordBytes = 25 << 20

	sampleBytes = 64 << 10 // the start of a file, by which its form is judged
	bom         = "\ufeff"
)

var (
	errTooLong = fmt.Errorf("the record is longer than %d MiB", MaxRecordBytes>>20)
	errNotUTF8 = errors.New("the text is not UTF-8; name the file's character set, such as --charset windows-1252")
)

// Options describe a file. What is left zero is detected.
type Options struct {
	Format  Format
	Charset encoding.Encoding
	// KeyField and ValueField are names of fields or columns, or numbers of columns from 1.
	// The ValueField "." is the whole JSON object.
	KeyField, ValueField string
	Delimiter            byte
	// Header and NoHeader say that the first row of CSV has names, or data.
	Header, NoHeader bool
}

// field gives the part of a record that a name in the file stands for, or "".
func (o *Options) field(name string) string {
	switch name = strings.ToLower(strings.TrimSpace(name)); name {
	case strings.ToLower(cmp.Or(o.KeyField, "key")):
		return "key"
	case strings.ToLower(cmp.Or(o.ValueField, "value")):
		return "value"
	case "key_base64", "value_base64", "expires", "ttl", "encoding":
		if o.ValueField != wholeObject {
			return name
		}
	}
	return ""
}

// A Reader gives the records of a file.
type Reader struct {
	// Notes say what was assumed about the file, and what in it is left out.
	Notes []string

	text *text
	next func() (fields, error) // nil and no error: something to skip
}

// NewReader judges a file by its start. It fails if no record could be read with certainty.
func NewReader(file io.Reader, o Options) (*Reader, error) {
	in, err := decode(file, o.Charset)
	if err != nil {
		return nil, err
	}
	sample, err := in.Peek(sampleBytes) // an error comes again when it is reached
	r := &Reader{text: newText(in)}
	if len(sample) == 0 {
		o.Format = JSONL
		if err == io.EOF {
			r.Notes = []string{"the file is empty"}
		}
	}
	if o.Format == JSONL || o.Format == "" && looksLikeJSON(sample) {
		r.next = newJSONReader(r.text, sample, &o).next
		return r, nil
	}
	if o.ValueField == wholeObject {
		return nil, errors.New("--value-field . stands for a whole object, and is for JSON only; for CSV give the name or number of a column")
	}
	l, err := detectLayout(sample, &o)
	r.Notes, r.next = l.notes, func() (fields, error) { return l.next(r.text) }
	return r, err
}

// Read gives the next record, a *Refusal, or the error that ends the file: io.EOF if it is whole.
func (r *Reader) Read() (Record, error) {
	for r.text.err == nil {
		f, err := r.next()
		if cutOff := r.text.err != nil && r.text.err != io.EOF; cutOff || f == nil && err == nil {
			continue
		}
		var rec Record
		if err == nil {
			rec, err = f.record()
		}
		if rec.Line = r.text.first; err != nil {
			if r.text.last > rec.Line {
				err = fmt.Errorf("%w (the record goes on to line %d)", err, r.text.last)
			}
			return Record{}, &Refusal{Line: rec.Line, Reason: err.Error(), MoreLines: r.text.last - rec.Line}
		}
		return rec, nil
	}
	return Record{}, r.text.err
}

// decode undoes compression and turns the text into UTF-8.
func decode(file io.Reader, charset encoding.Encoding) (*bufio.Reader, error) {
	in := buffered(file)
	if startsWith(in, "\x1f\x8b") {
		unzipped, err := gzip.NewReader(in)
		if err != nil {
			return nil, err
		}
		in = buffered(unzipped)
	}
	switch start, _ := in.Peek(2); {
	case len(start) < 2:
	case startsWith(in, "PK\x03\x04"), startsWith(in, "\xd0\xcf\x11\xe0"):
		return nil, errors.New("this is a workbook or an archive; save the sheet as CSV")
	case startsWith(in, "\xff\xfe\x00\x00"), startsWith(in, "\x00\x00"):
		return nil, errors.New("this is UTF-32, or no text; save it as UTF-8")
	case startsWith(in, bom):
		charset = nil
	case startsWith(in, "\xff\xfe"), charset == nil && start[1] == 0:
		charset = unicode.UTF16(unicode.LittleEndian, unicode.UseBOM)
	case startsWith(in, "\xfe\xff"), charset == nil && start[0] == 0:
		charset = unicode.UTF16(unicode.BigEndian, unicode.UseBOM)
	}
	if charset != nil && charset != unicode.UTF8 { // whose decoder would hide bad bytes
		in = buffered(charset.NewDecoder().Reader(in))
	}
	return in, nil
}

func startsWith(in *bufio.Reader, prefix string) bool {
	start, _ := in.Peek(len(prefix))
	return string(start) == prefix
}

func buffered(r io.Reader) *bufio.Reader { return bufio.NewReaderSize(&sticky{r: r}, sampleBytes) }

// A sticky reader repeats its first error, which a Peek would otherwise use up.
type sticky struct {
	r   io.Reader
	err error
}

func (s *sticky) Read(p []byte) (n int, err error) {
	if s.err == nil {
		n, s.err = s.r.Read(p)
	}
	return n, s.err
}

// A text is read byte by byte. It counts lines, which end with LF, CRLF or CR, and keeps the
// bytes of the present record up to the limit.
type text struct {
	in          *bufio.Reader
	err         error
	line        int // of the next byte
	first, last int // lines of the present record
	kept        bytes.Buffer
	tooLong     bool
}

func newText(in *bufio.Reader) *text { return &text{in: in, line: 1} }

// begin starts a record. Files that were joined have a byte order mark before any line.
func (t *text) begin() {
	t.skip(bom)
	t.kept.Reset()
	t.first, t.last, t.tooLong = t.line, t.line, false
}

func (t *text) read() (c byte, ok bool) {
	if c, t.err = t.in.ReadByte(); t.err != nil {
		return 0, false
	}
	if t.last = t.line; c == '\n' || c == '\r' && !startsWith(t.in, "\n") {
		t.line++
	}
	return c, true
}

// skip passes s, which has no end of line, if it comes next.
func (t *text) skip(s string) bool {
	found := startsWith(t.in, s)
	if found {
		t.in.Discard(len(s))
	}
	return found
}

func (t *text) keep(b ...byte) {
	if t.tooLong = t.tooLong || t.kept.Len()+len(b) > MaxRecordBytes; !t.tooLong {
		t.kept.Write(b)
	}
}

// keepPlain is a shortcut: it keeps the buffered bytes before the next special one or end of line.
func (t *text) keepPlain(special byte) {
	ahead, _ := t.in.Peek(min(t.in.Buffered(), 256))
	for _, c := range []byte{special, '\n', '\r'} {
		if i := bytes.IndexByte(ahead, c); i >= 0 {
			ahead = ahead[:i]
		}
	}
	t.keep(ahead...)
	t.in.Discard(len(ahead))
}

// lineEnded reports whether the byte just read was the last of its line.
func (t *text) lineEnded() bool { return t.line > t.last }

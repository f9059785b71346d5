package records

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding"
)

const (
	// MaxRecordBytes bounds the text of one record. The largest value that a node can hold
	// fits with every byte escaped. A longer record is refused without being kept.
	MaxRecordBytes = 25 << 20

	sampleBytes = 64 << 10 // the start of a file, by which its form is judged
	bom         = "\ufeff"

	// maxNotes bounds the different doubts that are told of, since each record may have new names.
	maxNotes  = 32
	moreNotes = "more is left out, which is not named any more; --strict names each record"
	notStrict = "--strict refuses that"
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
	// Note is told what was assumed about the file, and what in it is left out or may be cut off.
	// Strict refuses the file, or the record, in the latter two cases.
	Note   func(string)
	Strict bool
}

// groupField has the group of a key. In the files of other programs a field "group" means something
// else, and must not change their keys. Only that of an item does.
const groupField = "key_group"

// field gives the part of a record that a name in the file stands for, or "".
func (o *Options) field(name string) string {
	key := cmp.Or(folded(o.KeyField), "key")
	switch name = folded(name); name {
	case key:
		return "key"
	case cmp.Or(folded(o.ValueField), "value"):
		return "value"
	case groupField:
		if key == "key" {
			return "group"
		}
	case "key_base64", "value_base64", "expires", "ttl", "encoding":
		if o.ValueField != wholeObject {
			return name
		}
	}
	return ""
}

// folded is a name without regard to its case and blanks: " Key  Group" is "key_group".
func folded(name string) string { return strings.Join(strings.Fields(strings.ToLower(name)), "_") }

// A Reader gives the records of a file.
type Reader struct {
	options Options
	text    *text
	next    func() ([]fields, error) // nil and no error: something to skip
	pending []Record                 // of the present line, which may have siblings
	source  source
	told    map[string]bool // the doubts that Options.Note has got
}

// NewReader judges a file by its start. It fails if no record could be read with certainty.
func NewReader(file io.Reader, o Options) (*Reader, error) {
	if o.Note == nil {
		o.Note = func(string) {}
	}
	src, err := decode(file, &o)
	if err != nil {
		return nil, err
	}
	sample, err := src.in.Peek(sampleBytes) // an error comes again when it is reached
	if len(sample) == 0 {
		o.Format = JSONL
		if err == io.EOF {
			o.Note("the file is empty")
		}
	}
	r := &Reader{options: o, text: newText(src.in), source: src, told: map[string]bool{}}
	if o.Format == JSONL || (o.Format == "" && looksLikeJSON(sample)) {
		r.next = newJSONReader(r.text, sample, &o).next
		return r, nil
	}
	if o.ValueField == wholeObject {
		return nil, errors.New("--value-field . stands for a whole object, and is for JSON only; for CSV give the name or number of a column")
	}
	l, err := detectLayout(sample, &o)
	if err != nil {
		return nil, err
	}
	if o.Strict && l.omissions != nil {
		return nil, fmt.Errorf("%s; %s", strings.Join(l.omissions, "; "), notStrict)
	}
	for _, note := range append(l.notes, l.omissions...) {
		o.Note(note)
	}
	r.next = func() ([]fields, error) { return l.next(r.text, &o) }
	return r, nil
}

// Read gives the next record, a *Refusal, or the error that ends the file: io.EOF if it is whole.
func (r *Reader) Read() (Record, error) {
	t := r.text
	for len(r.pending) == 0 && t.err == nil {
		all, err := r.next()
		if t.err != nil && t.err != io.EOF { // half a record is none
			break
		}
		for i := 0; i < len(all) && err == nil; i++ {
			var rec Record
			rec, err = r.record(all[i])
			r.pending = append(r.pending, rec)
		}
		if err == nil {
			err = r.settleDoubts()
		}
		if err != nil {
			r.pending = nil
			return Record{}, r.refusal(err)
		}
	}
	if len(r.pending) == 0 {
		return Record{}, t.err
	}
	rec := r.pending[0]
	r.pending = r.pending[1:]
	return rec, nil
}

func (r *Reader) record(f fields) (Record, error) {
	if r.source.replaces && bytes.ContainsRune(r.text.kept.Bytes(), utf8.RuneError) {
		return Record{}, errNotUTF8
	}
	rec, err := f.record()
	rec.Line = r.text.first
	switch hasTTL := strings.TrimSpace(f["ttl"]) != ""; {
	case hasTTL && !rec.Expires.IsZero():
		r.text.doubt("the ttl is left out where expires is given too")
	case hasTTL && rec.TTL == 0 && err == nil:
		r.text.doubt("a ttl of 0 is left out, so the record does not expire by it")
	}
	return rec, err
}

// settleDoubts tells of each doubt about the present record once in a file, or refuses the record.
func (r *Reader) settleDoubts() error {
	for _, doubt := range r.text.doubts {
		switch {
		case r.options.Strict:
			return fmt.Errorf("%s; %s", doubt, notStrict)
		case r.told[doubt]:
		case len(r.told) < maxNotes || doubt == unended:
			r.told[doubt] = true
			r.options.Note(fmt.Sprintf("line %d: %s", r.text.first, doubt))
		case !r.told[moreNotes]:
			r.told[moreNotes] = true
			r.options.Note(fmt.Sprintf("line %d: %s", r.text.first, moreNotes))
		}
	}
	return nil
}

func (r *Reader) refusal(err error) *Refusal {
	t := r.text
	switch {
	case bytes.Contains(t.kept.Bytes(), []byte(failedExport)):
		err = errors.New("the export that wrote this file failed, so keys are missing; export again")
	case err == errNotUTF8 && r.source.charset != "":
		err = fmt.Errorf("the text is not %s; it may be cut off, or need another --charset", r.source.charset)
	}
	if t.last > t.first {
		err = fmt.Errorf("%w (the record goes on to line %d)", err, t.last)
	}
	return &Refusal{Line: t.first, Reason: err.Error(), MoreLines: t.last - t.first}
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
	doubts      []string // what of the present record is left out, or may be missing
}

func newText(in *bufio.Reader) *text { return &text{in: in, line: 1} }

// begin starts a record. Files that were joined have a byte order mark before any line.
func (t *text) begin() {
	t.skip(bom)
	t.kept.Reset()
	t.first = t.line
	t.last = t.line
	t.tooLong = false
	t.doubts = t.doubts[:0]
}

func (t *text) doubt(what string) {
	if len(t.doubts) <= maxNotes {
		t.doubts = append(t.doubts, what)
	}
}

func (t *text) read() (c byte, ok bool) {
	c, t.err = t.in.ReadByte()
	if t.err != nil {
		return 0, false
	}
	t.last = t.line
	if c == '\n' || (c == '\r' && !startsWith(t.in, "\n")) {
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
	t.tooLong = t.tooLong || t.kept.Len()+len(b) > MaxRecordBytes
	if !t.tooLong {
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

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
	maxNotes     = 32
	moreNotes    = "more is left out, which is not named any more; --strict names each record"
	strictSuffix = "--strict refuses that"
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

// fieldForName gives the part of a record that a name in the file stands for, or "".
func (o *Options) fieldForName(name string) string {
	key := cmp.Or(normalizeName(o.KeyField), "key")
	switch name = normalizeName(name); name {
	case key:
		return "key"
	case cmp.Or(normalizeName(o.ValueField), "value"):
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

// normalizeName is a name without regard to its case and blanks: " Key  Group" is "key_group".
func normalizeName(name string) string {
	return strings.Join(strings.Fields(strings.ToLower(name)), "_")
}

// A Reader gives the records of a file.
type Reader struct {
	options Options
	scanner *textScanner
	next    func() ([]fields, error) // nil and no error: something to skip
	pending []Record                 // of the present line, which may have siblings
	source  decodedInput
	warned  map[string]bool // the doubts that Options.Note has got
}

// NewReader judges a file by its start. It fails if no record could be read with certainty.
func NewReader(file io.Reader, o Options) (*Reader, error) {
	if o.Note == nil {
		o.Note = func(string) {}
	}
	src, err := decodeInput(file, &o)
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
	r := &Reader{options: o, scanner: newTextScanner(src.in), source: src, warned: map[string]bool{}}
	if o.Format == JSONL || (o.Format == "" && looksLikeJSON(sample)) {
		r.next = newJSONReader(r.scanner, sample, &o).nextRecords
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
		return nil, fmt.Errorf("%s; %s", strings.Join(l.omissions, "; "), strictSuffix)
	}
	for _, note := range append(l.notes, l.omissions...) {
		o.Note(note)
	}
	r.next = func() ([]fields, error) { return l.nextRecord(r.scanner, &o) }
	return r, nil
}

// Read gives the next record, a *Refusal, or the error that ends the file: io.EOF if it is whole.
func (r *Reader) Read() (Record, error) {
	t := r.scanner
	for len(r.pending) == 0 && t.err == nil {
		all, err := r.next()
		if t.err != nil && t.err != io.EOF { // half a record is none
			break
		}
		for i := 0; i < len(all) && err == nil; i++ {
			var rec Record
			rec, err = r.parseRecord(all[i])
			r.pending = append(r.pending, rec)
		}
		if err == nil {
			err = r.reportWarnings()
		}
		if err != nil {
			r.pending = nil
			return Record{}, r.newRefusal(err)
		}
	}
	if len(r.pending) == 0 {
		return Record{}, t.err
	}
	rec := r.pending[0]
	r.pending = r.pending[1:]
	return rec, nil
}

func (r *Reader) parseRecord(f fields) (Record, error) {
	if r.source.usesReplacementChar && bytes.ContainsRune(r.scanner.record.Bytes(), utf8.RuneError) {
		return Record{}, errNotUTF8
	}
	rec, err := f.toRecord()
	rec.Line = r.scanner.firstLine
	switch hasTTL := strings.TrimSpace(f["ttl"]) != ""; {
	case hasTTL && !rec.Expires.IsZero():
		r.scanner.warn("the ttl is left out where expires is given too")
	case hasTTL && rec.TTL == 0 && err == nil:
		r.scanner.warn("a ttl of 0 is left out, so the record does not expire by it")
	}
	return rec, err
}

// reportWarnings tells of each doubt about the present record once in a file, or refuses the record.
func (r *Reader) reportWarnings() error {
	for _, warning := range r.scanner.warnings {
		switch {
		case r.options.Strict:
			return fmt.Errorf("%s; %s", warning, strictSuffix)
		case r.warned[warning]:
		case len(r.warned) < maxNotes || warning == missingNewlineWarning:
			r.warned[warning] = true
			r.options.Note(fmt.Sprintf("line %d: %s", r.scanner.firstLine, warning))
		case !r.warned[moreNotes]:
			r.warned[moreNotes] = true
			r.options.Note(fmt.Sprintf("line %d: %s", r.scanner.firstLine, moreNotes))
		}
	}
	return nil
}

func (r *Reader) newRefusal(err error) *Refusal {
	t := r.scanner
	switch {
	case bytes.Contains(t.record.Bytes(), []byte(failedExport)):
		err = errors.New("the export that wrote this file failed, so keys are missing; export again")
	case err == errNotUTF8 && r.source.charset != "":
		err = fmt.Errorf("the text is not %s; it may be cut off, or need another --charset", r.source.charset)
	}
	if t.lastLine > t.firstLine {
		err = fmt.Errorf("%w (the record goes on to line %d)", err, t.lastLine)
	}
	return &Refusal{Line: t.firstLine, Reason: err.Error(), MoreLines: t.lastLine - t.firstLine}
}

func startsWith(in *bufio.Reader, prefix string) bool {
	start, _ := in.Peek(len(prefix))
	return string(start) == prefix
}

func newBufferedReader(r io.Reader) *bufio.Reader {
	return bufio.NewReaderSize(&stickyErrorReader{r: r}, sampleBytes)
}

// A stickyErrorReader reader repeats its first error, which a Peek would otherwise use up.
type stickyErrorReader struct {
	r   io.Reader
	err error
}

func (s *stickyErrorReader) Read(p []byte) (n int, err error) {
	if s.err == nil {
		n, s.err = s.r.Read(p)
	}
	return n, s.err
}

// A textScanner is read byte by byte. It counts lines, which end with LF, CRLF or CR, and keeps the
// bytes of the present record up to the limit.
type textScanner struct {
	in                  *bufio.Reader
	err                 error
	line                int // of the next byte
	firstLine, lastLine int // lines of the present record
	record              bytes.Buffer
	tooLong             bool
	warnings            []string // what of the present record is left out, or may be missing
}

func newTextScanner(in *bufio.Reader) *textScanner { return &textScanner{in: in, line: 1} }

// beginRecord starts a record. Files that were joined have a byte order mark before any line.
func (t *textScanner) beginRecord() {
	t.skip(bom)
	t.record.Reset()
	t.firstLine = t.line
	t.lastLine = t.line
	t.tooLong = false
	t.warnings = t.warnings[:0]
}

func (t *textScanner) warn(warning string) {
	if len(t.warnings) <= maxNotes {
		t.warnings = append(t.warnings, warning)
	}
}

func (t *textScanner) readByte() (c byte, ok bool) {
	c, t.err = t.in.ReadByte()
	if t.err != nil {
		return 0, false
	}
	t.lastLine = t.line
	if c == '\n' || (c == '\r' && !startsWith(t.in, "\n")) {
		t.line++
	}
	return c, true
}

// skip passes s, which has no end of line, if it comes next.
func (t *textScanner) skip(s string) bool {
	found := startsWith(t.in, s)
	if found {
		t.in.Discard(len(s))
	}
	return found
}

func (t *textScanner) appendBytes(b ...byte) {
	t.tooLong = t.tooLong || t.record.Len()+len(b) > MaxRecordBytes
	if !t.tooLong {
		t.record.Write(b)
	}
}

// appendUntil is a shortcut: it keeps the buffered bytes before the next special one or end of line.
func (t *textScanner) appendUntil(special byte) {
	ahead, _ := t.in.Peek(min(t.in.Buffered(), 256))
	for _, c := range []byte{special, '\n', '\r'} {
		if i := bytes.IndexByte(ahead, c); i >= 0 {
			ahead = ahead[:i]
		}
	}
	t.appendBytes(ahead...)
	t.in.Discard(len(ahead))
}

// lineEnded reports whether the byte just read was the last of its line.
func (t *textScanner) lineEnded() bool { return t.line > t.lastLine }

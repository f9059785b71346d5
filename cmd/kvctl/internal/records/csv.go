package records

import (
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
)

// maxColumns bounds the cells of a row; a spreadsheet has no more.
const maxColumns = 1 << 14

// A csvLayout is how one CSV file is written.
//
// Package csv does not do here: it keeps a record of any length in memory, changes CRLF inside
// quotes, and takes a quote inside a bare cell only together with quotes that are never closed.
type csvLayout struct {
	delimiter          byte
	padded             bool     // blanks around cells are not part of them
	dataLine           int      // the first one behind the header
	header             []string // nil if there is none
	columns            []string // the field that each stands for, or ""
	named              bool     // the columns were found by the names in the header
	minCells           int      // the fewest cells that a row has had, the header too
	hasQuotedBackslash bool     // the present row has a backslash in quotes
	// notes say what was assumed, omissions what is left out.
	notes, omissions []string
}

// missingNewlineWarning is the doubt about a last row that looks whole.
const missingNewlineWarning = "the file ends without a line end, so it may have been cut off in this line"

var errEscaped = errors.New("a backslash in quotes is an escape in the text of 'kvctl scan', and none in TSV; import the output of 'kvctl export', or say --no-header for TSV")

var errTruncatedRow = errors.New("the file ends in the middle of this row, so it seems to be cut off; if it is whole, end its last line")

func (l *csvLayout) nextRecord(t *textScanner, o *Options) ([]fields, error) {
	cells, err := l.readRow(t)
	n := countUsedCells(cells)
	if t.err == io.EOF && n > 0 {
		t.warn(missingNewlineWarning)
	}
	switch {
	case t.firstLine < l.dataLine && err != nil:
		t.warn("what is above the header is left out")
		return nil, nil
	case t.firstLine < l.dataLine:
		return nil, nil
	case err != nil || n == 0:
		return nil, err
	case n > 2 && slices.EqualFunc(cells, l.header, sameName): // files were joined; two cells may be data
		return nil, nil
	case l.named && n > 2 && isHeaderRow(cells, o): // and one has other columns, as an export with groups does
		l.header, l.columns, l.minCells = cells, o.fieldsForHeader(cells), n
		return nil, nil
	case l.hasQuotedBackslash && l.delimiter == '\t' && l.header == nil && !o.NoHeader:
		return nil, errEscaped
	case n > len(l.columns):
		return nil, fmt.Errorf("%d columns where %d are expected; put a value with %q in quotes, or name all columns in a header", n, len(l.columns), l.delimiter)
	case t.err == io.EOF && len(cells) < l.minCells:
		return nil, errTruncatedRow
	case len(cells) == 1:
		return nil, fmt.Errorf("there is no %q between a key and a value", l.delimiter)
	}
	if l.minCells == 0 || len(cells) < l.minCells {
		l.minCells = len(cells)
	}
	f := fields{}
	for i, name := range l.columns[:min(len(cells), len(l.columns))] {
		f[name] = cells[i]
		if name == "" && !l.named && countUsedCells(cells[i:i+1]) > 0 {
			t.warn(fmt.Sprintf("column %d is left out", i+1))
		}
	}
	if f["group"] == "" {
		delete(f, "group")
	}
	if t.err == io.EOF && l.columns[min(len(cells), len(l.columns))-1] == "encoding" && f.isMissingPercentMarker() {
		return nil, errTruncatedRow
	}
	return []fields{f}, nil
}

func sameName(a, b string) bool { return normalizeName(a) == normalizeName(b) }

// isHeaderRow reports whether each cell names another field, the key and the value among them.
func isHeaderRow(cells []string, o *Options) bool {
	if o.fieldForColumn(cells[0]) == "" { // spares most rows the rest
		return false
	}
	names := slices.Sorted(slices.Values(o.fieldsForHeader(cells)))
	return names[0] != "" && slices.Contains(names, "key") && slices.Contains(names, "value") && len(slices.Compact(names)) == len(cells)
}

// isMissingPercentMarker reports whether a row is what a Writer writes before the word percent.
func (f fields) isMissingPercentMarker() bool {
	group, badGroup := url.PathUnescape(f["group"])
	key, badKey := url.PathUnescape(f["key"])
	value, badValue := url.PathUnescape(f["value"])
	if f["encoding"] != "" || badGroup != nil || badKey != nil || badValue != nil {
		return false
	}
	cells, encoding := encodeCells(group, key, value)
	return encoding == percentEncoding && cells == [...]string{f["group"], f["key"], f["value"]}
}

// readRow reads to the end of a row, even of a bad one.
func (l *csvLayout) readRow(t *textScanner) (cells []string, err error) {
	t.beginRecord()
	l.hasQuotedBackslash = false
	for more := true; more; {
		var cell string
		var bad error
		switch cell, more, bad = l.readCell(t); {
		case err != nil:
		case bad != nil:
			err = bad
		case t.tooLong:
			err = errTooLong
		case len(cells) == maxColumns:
			err = fmt.Errorf("more than %d columns", maxColumns)
		default:
			cells = append(cells, cell)
		}
	}
	return cells, err
}

var (
	errOpenQuote  = errors.New("a quote is never closed")
	errAfterQuote = errors.New("text follows a closing quote; write a quote inside quotes twice")
)

// readCell reads one cell, and reports whether its row has more.
func (l *csvLayout) readCell(t *textScanner) (cell string, more bool, err error) {
	for l.padded && t.skip(" ") {
	}
	start := t.record.Len()
	quoted := t.skip(`"`)
	for quoted {
		t.appendUntil('"')
		c, ok := t.readByte()
		if !ok {
			return "", false, errOpenQuote
		}
		if c == '"' && !t.skip(`"`) {
			break
		}
		t.appendBytes(c)
	}
	c, ok := t.readByte()
	for ; ok && c != l.delimiter && !t.lineEnded(); c, ok = t.readByte() {
		switch {
		case c == '\r':
		case !quoted:
			t.appendBytes(c)
			t.appendUntil(l.delimiter)
		case c != ' ':
			err = errAfterQuote
		}
	}
	cell = string(t.record.Bytes()[start:])
	if l.padded && !quoted {
		cell = strings.TrimRight(cell, " ")
	}
	l.hasQuotedBackslash = l.hasQuotedBackslash || (quoted && strings.Contains(cell, `\`))
	return cell, c == l.delimiter, err
}

// countUsedCells is the number of cells without the blank ones at the end.
func countUsedCells(cells []string) int {
	n := len(cells)
	for n > 0 && strings.Trim(cells[n-1], " \t\x1a") == "" {
		n--
	}
	return n
}

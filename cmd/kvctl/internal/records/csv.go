package records

import (
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
)

// maxColumns limits the number of cells in a row. It equals the column limit of spreadsheets.
const maxColumns = 1 << 14

// A csvLayout describes the dialect and columns of a CSV file, and parses its rows.
//
// Package encoding/csv is unsuitable: it buffers records of unlimited length, rewrites CRLF inside quotes, and
// accepts a quote in an unquoted cell only if it also accepts unterminated quotes.
type csvLayout struct {
	delimiter byte
	// padded is set if spaces around cells should be trimmed.
	padded bool
	// dataLine is the number of the first line after the header.
	dataLine int
	// header is nil if the file has no header row.
	header []string
	// columns holds the record field for each column, or "" for an ignored column.
	columns []string
	// named is set if the columns were identified by their names in the header.
	named bool
	// minCells is the smallest number of cells in any row so far, including the header.
	minCells int
	// hasQuotedBackslash is set if a quoted cell in the current row contains a backslash.
	hasQuotedBackslash bool
	// notes describe the assumptions made about the file, and omissions describe the data that is ignored.
	notes, omissions []string
}

// missingNewlineWarning is reported for a last row that looks complete but has no line ending.
const missingNewlineWarning = "the file ends without a line ending, so it may have been truncated in this line"

var errEscaped = errors.New("a backslash in quotes is an escape in the text of 'kvctl scan', but not in TSV; " +
	"import the output of 'kvctl export', or give --no-header for TSV")

var errTruncatedRow = errors.New("the file ends in the middle of this row, so it seems to be truncated; if it is complete, end its last line")

func (l *csvLayout) nextRecord(t *textScanner, o *Options) ([]rawFields, error) {
	cells, err := l.readRow(t)
	n := countUsedCells(cells)
	if t.err == io.EOF && n > 0 {
		t.warn(missingNewlineWarning)
	}
	switch {
	case t.firstLine < l.dataLine && err != nil:
		t.warn("the text above the header is left out")
		return nil, nil
	case t.firstLine < l.dataLine:
		return nil, nil
	case err != nil || n == 0:
		return nil, err
	case n > 2 && slices.EqualFunc(cells, l.header, sameName):
		// Skip a repeated header, as found in concatenated files. A row with only two cells is kept, because
		// "key,value" could be a real record.
		return nil, nil
	case l.named && n > 2 && isHeaderRow(cells, o):
		// Switch to the columns of this new header. Concatenated files may have different columns, for example if
		// only one of them has a key_group column.
		l.header = cells
		l.columns = o.fieldsForHeader(cells)
		l.minCells = n
		return nil, nil
	case l.hasQuotedBackslash && l.delimiter == '\t' && l.header == nil && !o.NoHeader:
		return nil, errEscaped
	case n > len(l.columns):
		return nil, fmt.Errorf("%d columns where %d are expected; put a value with %q in quotes, or name all columns in a header",
			n, len(l.columns), l.delimiter)
	case t.err == io.EOF && len(cells) < l.minCells:
		return nil, errTruncatedRow
	case len(cells) == 1:
		return nil, fmt.Errorf("there is no %q between a key and a value", l.delimiter)
	}
	if l.minCells == 0 || len(cells) < l.minCells {
		l.minCells = len(cells)
	}
	f := rawFields{}
	for i, name := range l.columns[:min(len(cells), len(l.columns))] {
		f[name] = cells[i]
		if name == "" && i < len(l.header) {
			f.checkUnusedField(strings.TrimSpace(l.header[i]), cells[i])
		}
		if name == "" && !l.named && countUsedCells(cells[i:i+1]) > 0 {
			t.warn(fmt.Sprintf("column %d is left out", i+1))
		}
	}
	if f["group"] == "" {
		delete(f, "group")
	}
	if t.err == io.EOF && l.columns[min(len(cells), len(l.columns))-1] == "encoding" && f.hasUndeclaredPercentEncoding() {
		return nil, errTruncatedRow
	}
	if t.err == io.EOF && f.hasTruncatedContent() {
		return nil, errTruncatedRow
	}
	return []rawFields{f}, nil
}

func sameName(a, b string) bool { return normalizeFieldName(a) == normalizeFieldName(b) }

// isHeaderRow reports whether every cell names a distinct record field, including the key and the value.
func isHeaderRow(cells []string, o *Options) bool {
	if o.fieldForColumn(cells[0]) == "" {
		// This fast path rejects most data rows.
		return false
	}
	names := slices.Sorted(slices.Values(o.fieldsForHeader(cells)))
	return names[0] != "" && slices.Contains(names, "key") && slices.Contains(names, "value") && len(slices.Compact(names)) == len(cells)
}

// hasUndeclaredPercentEncoding reports whether a row looks percent-encoded although its "encoding" cell is empty. At the
// end of a file, this suggests that the word "percent" was cut off.
func (f rawFields) hasUndeclaredPercentEncoding() bool {
	group, badGroup := url.PathUnescape(f["group"])
	key, badKey := url.PathUnescape(f["key"])
	value, badValue := url.PathUnescape(f["value"])
	if f["encoding"] != "" || badGroup != nil || badKey != nil || badValue != nil {
		return false
	}
	cells, encoding := encodeCells(group, key, value)
	return encoding == percentEncoding && cells == [...]string{f["group"], f["key"], f["value"]}
}

// hasTruncatedContent reports whether the row's "content" cell was cut short. In an export, that cell repeats a
// counter, set or map as JSON, so its full text can be computed from the "value" cell.
func (f rawFields) hasTruncatedContent() bool {
	value, _ := f.decodeField("value") // An invalid value is reported later.
	_, whole := describeValue(value, CSV)
	return f.has("content") && len(f["content"]) < len(whole) && strings.HasPrefix(whole, f["content"])
}

// readRow reads one row. It consumes the whole row even if the row is malformed.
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
	errAfterQuote = errors.New("text follows a closing quote; double any quote inside a quoted field")
)

// readCell reads one cell and reports whether more cells follow in the row.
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

// countUsedCells returns the number of cells, not counting trailing blank cells.
func countUsedCells(cells []string) int {
	n := len(cells)
	for n > 0 && strings.Trim(cells[n-1], " \t\x1a") == "" {
		n--
	}
	return n
}

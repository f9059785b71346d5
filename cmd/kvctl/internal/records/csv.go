package records

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// maxColumns bounds the cells of a row; a spreadsheet has no more.
const maxColumns = 1 << 14

// A layout is how one CSV file is written.
//
// Package csv does not do here: it keeps a record of any length in memory, changes CRLF inside
// quotes, and takes a quote inside a bare cell only together with quotes that are never closed.
type layout struct {
	delimiter byte
	padded    bool     // blanks around cells are not part of them
	dataLine  int      // the first one behind the header
	header    []string // nil if there is none
	columns   []string // the field that each stands for, or ""
	notes     []string
}

func (l *layout) next(t *text) (fields, error) {
	cells, err := l.row(t)
	switch n := width(cells); {
	case t.first < l.dataLine:
		return nil, nil
	case err != nil || n == 0:
		return nil, err
	case n > 2 && slices.Equal(cells, l.header): // files were joined; two cells may be data
		return nil, nil
	case n > len(l.columns):
		return nil, fmt.Errorf("%d columns where %d are expected; put a value with %q in quotes, or name all columns in a header", n, len(l.columns), l.delimiter)
	case len(cells) == 1:
		return nil, fmt.Errorf("there is no %q between a key and a value", l.delimiter)
	}
	f := fields{}
	for i, name := range l.columns[:min(len(cells), len(l.columns))] {
		f[name] = cells[i]
	}
	return f, nil
}

// row reads to the end of a row, even of a bad one.
func (l *layout) row(t *text) (cells []string, err error) {
	t.begin()
	for more := true; more; {
		var cell string
		var bad error
		switch cell, more, bad = l.cell(t); {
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

// cell reads one cell, and reports whether its row has more.
func (l *layout) cell(t *text) (cell string, more bool, err error) {
	for l.padded && t.skip(" ") {
	}
	start, quoted := t.kept.Len(), t.skip(`"`)
	for quoted {
		t.keepPlain('"')
		c, ok := t.read()
		if !ok {
			return "", false, errOpenQuote
		}
		if c == '"' && !t.skip(`"`) {
			break
		}
		t.keep(c)
	}
	c, ok := t.read()
	for ; ok && c != l.delimiter && !t.lineEnded(); c, ok = t.read() {
		switch {
		case c == '\r':
		case !quoted:
			t.keep(c)
			t.keepPlain(l.delimiter)
		case c != ' ':
			err = errAfterQuote
		}
	}
	if cell = string(t.kept.Bytes()[start:]); l.padded && !quoted {
		cell = strings.TrimRight(cell, " ")
	}
	return cell, c == l.delimiter, err
}

// width is the number of cells without the blank ones at the end.
func width(cells []string) int {
	n := len(cells)
	for n > 0 && strings.Trim(cells[n-1], " \t\x1a") == "" {
		n--
	}
	return n
}

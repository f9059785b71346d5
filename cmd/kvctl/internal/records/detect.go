package records

import (
	"bytes"
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

const (
	delimiters = ",;\t|"
	sampleRows = 50
)

var (
	// sepLine is Excel's way to name the delimiter.
	sepLine = regexp.MustCompile(`^\x{feff}?"?sep=([[:punct:]\t])"?[\r\n]`)
	// usualName matches words that are more likely the name of a column than data.
	usualName = regexp.MustCompile(`(?i)^\s*(keys?|values?|val|id|\w+_id|sku|name|data|content|text|email|description)\s*$`)
	// expiryName matches what other programs call an expiry.
	expiryName = regexp.MustCompile(`(?i)expir|^exp$|ttl|deadline|until|max.?age`)
	// plainName matches names that any shell takes in double quotes.
	plainName = regexp.MustCompile(`^\pL[\pL\d _.-]{0,39}$`)
)

// A sampleRow is a row near the start of a file that is neither blank nor malformed.
type sampleRow struct {
	cells       []string
	first, last int // lines
}

// detectLayout finds the delimiter under which the file has a header, or else the one under
// which most rows are pairs.
func detectLayout(sample []byte, o *Options) (layout, error) {
	var best layout
	candidates := []byte(delimiters)
	if m := sepLine.FindSubmatch(sample); m != nil {
		candidates = bytes.Clone(m[1])
		best.dataLine = 2
	}
	if o.Delimiter != 0 {
		candidates = []byte{o.Delimiter}
	} else if o.Format == TSV {
		candidates = []byte{'\t'}
	}
	// Of two that do equally well the earlier one wins, as keys are plainer than values. A bar
	// is usual in keys too, so it stays last.
	slices.SortStableFunc(candidates[:len(candidates)-1], func(a, b byte) int {
		return cmp.Compare(uint(bytes.IndexByte(sample, a)), uint(bytes.IndexByte(sample, b)))
	})
	bestScore := -1
	for _, d := range candidates {
		l := layout{delimiter: d, dataLine: best.dataLine}
		rows := l.sample(sample)
		if i := headerIn(rows, o); i >= 0 {
			err := l.byNames(rows[:i], rows[i], o)
			return l, err
		}
		if s := score(rows); s > bestScore || (s == bestScore && s > 0 && d == '\t') { // text has few tabs, and 'kvctl scan' prints them
			best = l
			bestScore = s
		}
	}
	err := best.byNumbers(best.sample(sample), o)
	return best, err
}

func (l *layout) sample(sample []byte) (rows []sampleRow) {
	for t := newText(buffered(bytes.NewReader(sample))); t.err == nil && len(rows) < sampleRows; {
		if cells, err := l.row(t); err == nil && width(cells) > 0 && t.first >= l.dataLine {
			rows = append(rows, sampleRow{cells, t.first, t.last})
		}
	}
	return rows
}

// score counts the rows that have several cells. That they are pairs only breaks a tie.
func score(rows []sampleRow) (n int) {
	for _, r := range rows {
		if len(r.cells) > 1 {
			n += sampleRows
		}
		if width(r.cells) == 2 {
			n++
		}
	}
	return n
}

// headerIn finds the row that names key and value, or gives -1. Only titles and comments
// may be above it, unless the options say that there is a header.
func headerIn(rows []sampleRow, o *Options) int {
	for i, r := range rows {
		has := func(field string) bool {
			return slices.ContainsFunc(r.cells, func(c string) bool { return strings.HasPrefix(o.column(c), field) })
		}
		if !o.NoHeader && has("key") && has("value") {
			return i
		}
		if !o.Header && width(r.cells) > 1 && !strings.HasPrefix(r.cells[0], "#") {
			break
		}
	}
	return -1
}

// column is field for the cell of a header. A number is a position, never a name.
func (o *Options) column(cell string) string {
	if _, err := strconv.Atoi(cell); err == nil {
		return ""
	}
	return o.field(strings.Trim(cell, ` "'`))
}

func (o *Options) columns(header []string) (names []string) {
	for _, cell := range header {
		names = append(names, o.column(cell))
	}
	return names
}

// byNames takes the columns from a header.
func (l *layout) byNames(above []sampleRow, header sampleRow, o *Options) error {
	l.setHeader(header)
	if len(above) > 0 {
		l.omit("the header is in line %d; what is above it is left out", header.first)
	}
	l.named = true
	var unused []string
	for _, cell := range l.header[:width(l.header)] {
		name := o.column(cell)
		switch {
		case name == "":
			unused = append(unused, cell)
		case slices.Contains(l.columns, name):
			return fmt.Errorf("line %d has the column %q twice; rename one", header.first, name)
		case strings.Contains(cell, "'"):
			return fmt.Errorf("line %d has cells in single quotes; save the file with double quotes", header.first)
		}
		l.columns, l.padded = append(l.columns, name), l.padded || strings.Trim(cell, " ") != cell
	}
	if l.padded {
		l.note("the header has blanks around its names, so blanks around cells are left out")
	}
	if unused != nil {
		l.omit("the columns %.40q are left out%s", unused, renameAdvice(unused...))
	}
	return nil
}

// byNumbers takes the columns by their positions.
func (l *layout) byNumbers(rows []sampleRow, o *Options) error {
	l.columns = []string{"key", "value"}
	if len(rows) == 0 {
		return nil
	}
	first := rows[0]
	shown := fmt.Sprintf("line %d, %.40q,", first.first, first.cells[:min(len(first.cells), 12)])
	if o.KeyField != "" || o.ValueField != "" {
		l.columns = make([]string, len(first.cells))
		for _, c := range [][2]string{{"key", cmp.Or(o.KeyField, "1")}, {"value", cmp.Or(o.ValueField, "2")}} {
			n, err := strconv.Atoi(c[1])
			if err != nil || n < 1 || n > len(l.columns) || l.columns[n-1] != "" {
				return fmt.Errorf("%s lacks the column of the key or the value; give --key-field and --value-field as two names or two numbers", shown)
			}
			l.columns[n-1] = c[0]
		}
	}
	names := slices.IndexFunc(rows, func(r sampleRow) bool {
		return len(r.cells) > 1 && usualName.MatchString(r.cells[0]) && usualName.MatchString(r.cells[1])
	})
	likely := names == 0 || o.column(first.cells[0]) == "key"
	wide := width(first.cells) > len(l.columns)
	switch {
	case wide && (o.Header || (likely && !o.NoHeader)):
		return fmt.Errorf("%s has more than two columns; choose those of the key and the value, as in %s", shown, fieldFlags(first.cells))
	case wide && o.NoHeader:
		l.note("%s has more than two columns; choose two, as in --key-field 1 --value-field 2", shown)
	case o.Header:
		l.setHeader(first)
	case o.NoHeader:
	case likely:
		return fmt.Errorf("%s may be a header; say --header or --no-header, or name columns with --key-field and --value-field", shown)
	case names > 0 && headerIn(rows[names:], o) == 0:
		return fmt.Errorf("line %d may be a header; say --header to begin there, or --no-header", rows[names].first)
	case wide:
		l.note("%s is taken as data; if it is a header, choose two columns, as in %s; if not, give their numbers", shown, fieldFlags(first.cells))
	default:
		l.note("%s is taken as data; if it is a header, say --header", shown)
	}
	return nil
}

// fieldFlags are the flags that choose the first two columns of a header.
func fieldFlags(header []string) string {
	key := strings.TrimSpace(header[0])
	value := strings.TrimSpace(header[1])
	if !plainName.MatchString(key) || !plainName.MatchString(value) || strings.EqualFold(key, value) {
		return "--header --key-field 1 --value-field 2"
	}
	return fmt.Sprintf("--key-field %q --value-field %q", key, value)
}

// renameAdvice continues a note on names that are left out, if one of them seems to be an expiry or a group.
func renameAdvice(names ...string) (advice string) {
	if slices.ContainsFunc(names, expiryName.MatchString) {
		advice = ` (an expiry must be named "expires" or "ttl")`
	}
	if slices.ContainsFunc(names, func(name string) bool { return sameName(name, "group") }) {
		advice += fmt.Sprintf(" (the group of a key must be named %q)", groupField)
	}
	return advice
}

func (l *layout) setHeader(r sampleRow) {
	l.header, l.dataLine, l.narrowest = r.cells, r.last+1, width(r.cells)
}

func (l *layout) omit(format string, a ...any) {
	l.omissions = append(l.omissions, fmt.Sprintf(format, a...))
}

func (l *layout) note(format string, a ...any) { l.notes = append(l.notes, fmt.Sprintf(format, a...)) }

package meter

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
)

// A Table prints as Markdown that is also readable as text.
type Table struct {
	Head []string
	Rows [][]string
}

// NewTable returns a table with these columns.
func NewTable(head ...string) *Table { return &Table{Head: head} }

// Add appends a row. A row that is shorter than the header is padded with empty cells.
func (t *Table) Add(cells ...string) { t.Rows = append(t.Rows, cells) }

// String returns the table followed by a blank line, or "" if there are no rows.
func (t *Table) String() string {
	if len(t.Rows) == 0 {
		return ""
	}
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 1, ' ', 0)
	for _, row := range append([][]string{t.Head, slices.Repeat([]string{"---"}, len(t.Head))}, t.Rows...) {
		row = slices.Concat(row, make([]string, max(len(t.Head)-len(row), 0)))
		fmt.Fprintf(w, "| %s\t|\n", strings.Join(row, "\t| "))
	}
	w.Flush()
	return b.String() + "\n"
}

// GroupBy collects the items with equal keys, such as the rounds of one row. It keeps the order in
// which the keys first appear.
func GroupBy[S ~[]T, T any, K comparable](items S, key func(T) K) (groups []S) {
	places := map[K]int{}
	for _, item := range items {
		i, seen := places[key(item)]
		if !seen {
			i = len(groups)
			places[key(item)] = i
			groups = append(groups, nil)
		}
		groups[i] = append(groups[i], item)
	}
	return groups
}

package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
)

// A figure is one measure of one round.
type figure struct {
	Of    string  `json:"of,omitzero"`
	Name  string  `json:"name"`
	Value float64 `json:"value"`
}

type figures []figure

// of gives a function that notes figures under a heading.
func (fs *figures) of(format string, args ...any) func(name string, value float64) {
	heading := fmt.Sprintf(format, args...)
	fmt.Fprintln(os.Stderr, heading)
	return func(name string, value float64) { *fs = append(*fs, figure{heading, name, value}) }
}

// values gives those of one figure in all rounds, in ascending order.
func (fs figures) values(of, name string) (all []float64) {
	for _, f := range fs {
		if f.Of == of && f.Name == name {
			all = append(all, f.Value)
		}
	}
	slices.Sort(all)
	return all
}

// tabulate shows a table for each heading.
func (fs figures) tabulate() string {
	var headings []string
	names := map[string][]string{}
	for _, f := range fs {
		if names[f.Of] == nil {
			headings = append(headings, f.Of)
		}
		if !slices.Contains(names[f.Of], f.Name) {
			names[f.Of] = append(names[f.Of], f.Name)
		}
	}
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 1, ' ', 0)
	for _, of := range headings {
		fmt.Fprintf(w, "| %s\t| median\t| least\t| most\t| rounds\t|\n|---\t|---\t|---\t|---\t|---\t|\n", of)
		for _, name := range names[of] {
			v := fs.values(of, name)
			fmt.Fprintf(w, "| %s\t| %s\t| %s\t| %s\t| %d\t|\n", name, short(v[len(v)/2]), short(v[0]), short(v[len(v)-1]), len(v))
		}
		fmt.Fprintln(w)
	}
	w.Flush()
	return b.String()
}

func short(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}

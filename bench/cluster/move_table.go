package main

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"example.com/kvstore/bench/internal/meter"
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
	var b strings.Builder
	for _, under := range meter.GroupBy(fs, func(f figure) string { return f.Of }) {
		t := meter.NewTable(under[0].Of, "median", "rounds")
		for _, rounds := range meter.GroupBy(under, func(f figure) string { return f.Name }) {
			f := rounds[0]
			t.Add(f.Name, meter.Ranged(rounds.values(f.Of, f.Name)), fmt.Sprint(len(rounds)))
		}
		b.WriteString(t.String())
	}
	return b.String()
}

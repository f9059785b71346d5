package main

import "slices"

// A figure is one measure of one round.
type figure struct {
	Of    string  `json:"of,omitzero"`
	Name  string  `json:"name"`
	Value float64 `json:"value"`
}

type figures []figure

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

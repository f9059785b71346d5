package main

import "slices"

// A figure is a named measurement from one round. Of names the phase that it belongs to, if any.
type figure struct {
	Of    string  `json:"of,omitzero"`
	Name  string  `json:"name"`
	Value float64 `json:"value"`
}

type figures []figure

// values returns all values of the figure with the given phase and name, in ascending order.
func (fs figures) values(of, name string) (all []float64) {
	for _, f := range fs {
		if f.Of == of && f.Name == name {
			all = append(all, f.Value)
		}
	}
	slices.Sort(all)
	return all
}

package meter

import (
	"fmt"
	"slices"
)

// A Spread is the minimum, median and maximum of a set of values.
type Spread struct{ Low, Median, High float64 }

// SpreadOf returns the Spread of values, which need not be sorted. It returns zeros if values is empty.
func SpreadOf(values []float64) Spread {
	sorted := slices.Sorted(slices.Values(values))
	n := len(values)
	if n == 0 {
		return Spread{}
	}
	return Spread{sorted[0], (sorted[(n-1)/2] + sorted[n/2]) / 2, sorted[n-1]}
}

// Median returns the median of values, or 0 if there are none.
func Median(values []float64) float64 { return SpreadOf(values).Median }

// Ranged formats values as "median (min to max)", or as one number if all are equal.
func Ranged(values []float64) string {
	s := SpreadOf(values)
	if s.Low == s.High {
		return Short(s.Low)
	}
	return fmt.Sprintf("%s (%s to %s)", Short(s.Median), Short(s.Low), Short(s.High))
}

// Short formats v with three significant digits, or as a whole number if v is at least 100.
func Short(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}

package meter

import (
	"fmt"
	"slices"
)

// A Spread is the median of some rounds, between their extremes.
type Spread struct{ Low, Median, High float64 }

// SpreadOf takes values in any order. Without any it gives zeros.
func SpreadOf(values []float64) Spread {
	sorted := slices.Sorted(slices.Values(values))
	n := len(values)
	if n == 0 {
		return Spread{}
	}
	return Spread{sorted[0], (sorted[(n-1)/2] + sorted[n/2]) / 2, sorted[n-1]}
}

// Median is that of SpreadOf.
func Median(values []float64) float64 { return SpreadOf(values).Median }

// Ranged shows the median of some values, and the extremes if they differ.
func Ranged(values []float64) string {
	s := SpreadOf(values)
	if s.Low == s.High {
		return Short(s.Low)
	}
	return fmt.Sprintf("%s (%s to %s)", Short(s.Median), Short(s.Low), Short(s.High))
}

// Short shows three digits of a number, or all that stand before the point.
func Short(v float64) string {
	if v >= 100 {
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}

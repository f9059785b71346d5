package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// A series is the p99 of puts through an outage, in ms, by the time at which they were due.
type series struct {
	Kill   float64   `json:"kill_s"` // since the first point
	Return float64   `json:"return_s"`
	P99    []float64 `json:"p99_ms"` // one for each seriesStep
}

const seriesStep = 100 * time.Millisecond

// seriesOf gives nil unless the spans are those of the workload outage.
func seriesOf(waits []wait, spans []span) *series {
	if len(spans) != 3 || spans[1].name != phaseKill {
		return nil
	}
	from, kill := spans[0].from, spans[1]
	tallies := make([]tally, (spans[2].until-from)/seriesStep)
	for _, w := range waits {
		if i := int((w.Due - from) / seriesStep); w.Due >= from && i < len(tallies) {
			tallies[i].add(w.Took)
		}
	}
	s := &series{Kill: (kill.from - from).Seconds(), Return: (kill.until - from).Seconds()}
	for i := range tallies {
		s.P99 = append(s.P99, milliseconds(tallies[i].quantile(0.99)))
	}
	return s
}

// The plot lies within these points of the chart, and shows 1 ms to 10 s.
const (
	plotLeft, plotRight, plotTop, plotBottom = 60, 700, 50, 270
	plotDecades                              = 4
)

var chartColours = []string{"#0072b2", "#d55e00", "#009e73", "#cc79a7", "#000000"}

// chart draws, for each system, the round whose peak is the median. It gives "" if no result has a series.
func chart(results []result) string {
	results = slices.DeleteFunc(slices.Clone(results), func(r result) bool { return r.Series == nil || len(r.Series.P99) == 0 })
	if len(results) == 0 {
		return ""
	}
	first := results[0].Series
	seconds := first.Return + first.Kill // as long after the return as before the kill
	x := func(s float64) float64 { return plotLeft + s/seconds*(plotRight-plotLeft) }
	y := func(ms float64) float64 {
		return plotBottom - min(max(math.Log10(ms)/plotDecades, 0), 1)*(plotBottom-plotTop)
	}
	var b strings.Builder
	text := func(x, y float64, anchor, colour, words string) {
		fmt.Fprintf(&b, `<text x="%.0f" y="%.0f" text-anchor="%s" fill="%s">%s</text>`+"\n", x, y, anchor, colour, words)
	}
	b.WriteString(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 720 320" font-family="sans-serif" font-size="12">` + "\n")
	b.WriteString(`<rect width="720" height="320" fill="#fff"/>` + "\n")
	text(plotLeft, 18, "start", "#000", "p99 of synced puts at half of each system's rate, from when they were due")
	for i, label := range []string{"1 ms", "10 ms", "100 ms", "1 s", "10 s"} {
		at := y(math.Pow10(i))
		fmt.Fprintf(&b, `<path d="M%d %.0fH%d" stroke="#ddd"/>`+"\n", plotLeft, at, plotRight)
		text(plotLeft-6, at+4, "end", "#555", label)
	}
	for s, step := 0.0, math.Ceil(seconds/13); s <= seconds; s += step {
		text(x(s), plotBottom+16, "middle", "#555", fmt.Sprint(s, " s"))
	}
	for i, at := range []float64{first.Kill, first.Return} {
		fmt.Fprintf(&b, `<path d="M%.0f %dV%d" stroke="#555" stroke-dasharray="3"/>`+"\n", x(at), plotTop, plotBottom)
		text(x(at), plotTop-6, "middle", "#555", []string{"a node is killed", "it starts again"}[i])
	}
	for i, rs := range groupBy(results, func(r result) string { return r.System }) {
		slices.SortFunc(rs, func(a, b result) int { return cmp.Compare(slices.Max(a.Series.P99), slices.Max(b.Series.P99)) })
		r, colour := rs[len(rs)/2], chartColours[i%len(chartColours)]
		fmt.Fprintf(&b, `<polyline fill="none" stroke="%s" stroke-width="1.5" points="`, colour)
		for j, ms := range r.Series.P99 {
			if at := (float64(j) + 0.5) * seriesStep.Seconds(); at <= seconds {
				fmt.Fprintf(&b, "%.0f,%.0f ", x(at), y(ms))
			}
		}
		b.WriteString("\"/>\n")
		text(float64(plotLeft+160*i), plotBottom+38, "start", colour, fmt.Sprintf("%s, %.0f puts/s", r.System, r.OpsPerSecond))
	}
	return b.String() + "</svg>\n"
}

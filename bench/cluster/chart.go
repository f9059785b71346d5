package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// A latencySeries is the p99 latency of puts over the course of an outage. Puts are bucketed by their scheduled
// time.
type latencySeries struct {
	// Kill and Return are the times at which the node was killed and restarted, in seconds since the first point.
	Kill   float64   `json:"kill_s"`
	Return float64   `json:"return_s"`
	P99    []float64 `json:"p99_ms"` // one point per seriesStep
}

const seriesStep = 100 * time.Millisecond

// outageSeries computes the latency series of the "outage" workload. It returns nil for other workloads.
func outageSeries(timings []callTiming, spans []phaseSpan) *latencySeries {
	if len(spans) != 3 || spans[1].name != phaseKill {
		return nil
	}
	from := spans[0].from
	kill := spans[1]
	tallies := make([]tally, (spans[2].until-from)/seriesStep)
	for _, w := range timings {
		if i := int((w.Due - from) / seriesStep); w.Due >= from && i < len(tallies) {
			tallies[i].Add(w.Took)
		}
	}
	s := &latencySeries{Kill: (kill.from - from).Seconds(), Return: (kill.until - from).Seconds()}
	for i := range tallies {
		s.P99 = append(s.P99, milliseconds(tallies[i].Quantile(0.99)))
	}
	return s
}

// drawOutageChart returns an SVG chart that shows, for each system, the round with the median peak latency. It
// returns "" if no result has a series.
func drawOutageChart(results []result) string {
	results = slices.DeleteFunc(slices.Clone(results), func(r result) bool { return r.Series == nil || len(r.Series.P99) == 0 })
	if len(results) == 0 {
		return ""
	}
	first := results[0].Series
	t := meter.Timeline{
		Title: "p99 of synced puts at half of each system's rate, from when they were due",
		// Show as much time after the restart as before the kill.
		Seconds: first.Return + first.Kill,
		Every:   seriesStep,
		Grid:    []string{"1 ms", "10 ms", "100 ms", "1 s", "10 s"},
		Height:  func(ms float64) float64 { return math.Log10(ms) / 4 },
		Events:  []meter.Event{{Second: first.Kill, Name: "a node is killed"}, {Second: first.Return, Name: "it starts again"}},
	}
	for i, rs := range meter.GroupBy(results, func(r result) string { return r.System }) {
		slices.SortFunc(rs, func(a, b result) int { return cmp.Compare(slices.Max(a.Series.P99), slices.Max(b.Series.P99)) })
		r := rs[len(rs)/2]
		t.Series = append(t.Series, meter.Series{Name: fmt.Sprintf("%s, %.0f puts/s", r.System, r.OpsPerSecond),
			Colour: meter.Colour(i), Values: r.Series.P99})
	}
	return string(t.SVG())
}

package main

import (
	"math"
	"slices"
	"strings"

	"example.com/kvstore/bench/internal/meter"
)

// colour returns an engine's chart colour. kvstore is first in engineSpecs, so it gets the highlight colour.
func colour(engine string) meter.Colour { return meter.Colour(slices.Index(engineNames(), engine)) }

// drawPlots returns SVG files by name: a bar chart for each family of workloads, and a timeline for each workload
// with throughput samples.
func drawPlots(results []result) map[string][]byte {
	results = slices.DeleteFunc(slices.Clone(results), func(r result) bool { return r.Engine == "nothing" })
	families := map[string][]row{}
	for _, r := range buildRows(results) {
		if r.engines[machineEngine] != nil {
			continue
		}
		family, _, _ := strings.Cut(r.name, "/")
		families[family] = append(families[family], r)
	}
	all := map[string][]byte{}
	for family, rs := range families {
		all[family] = drawBars(family, rs)
	}
	sampled := map[string][]result{}
	for _, r := range results {
		first := !slices.ContainsFunc(sampled[r.Workload], func(o result) bool { return o.Engine == r.Engine })
		if len(r.Samples) > 0 && first {
			sampled[r.Workload] = append(sampled[r.Workload], r)
		}
	}
	for name, rs := range sampled {
		family, _, _ := strings.Cut(name, "/")
		all[family+"-over-time"] = drawTimeline(name, rs)
	}
	return all
}

// drawBars draws a panel for each row, with a bar for each engine.
func drawBars(family string, rs []row) []byte {
	panels := make([]meter.Panel, len(rs))
	for i, r := range rs {
		_, panels[i].Title, _ = strings.Cut(r.name, "/")
		for _, name := range engineNames() {
			if rates := r.rates(name); len(rates) > 0 {
				panels[i].Series = append(panels[i].Series, meter.Series{Name: name, Colour: colour(name), Values: rates})
			}
		}
	}
	return meter.Bars(family+": operations per second", panels, formatRate)
}

// drawTimeline draws the samples of each engine over time.
func drawTimeline(name string, rs []result) []byte {
	const steps = 4
	t := meter.Timeline{Title: name + ": operations per second in each half second, first round", Every: sampleEvery}
	highest := 0.0
	for _, r := range rs {
		highest = max(highest, slices.Max(r.Samples))
		t.Seconds = max(t.Seconds, float64(len(r.Samples))*sampleEvery.Seconds())
		t.Series = append(t.Series, meter.Series{Name: r.Engine, Colour: colour(r.Engine), Values: r.Samples})
	}
	step := roundUp(highest / steps)
	for i := range steps + 1 {
		t.Grid = append(t.Grid, formatRate(float64(i)*step))
	}
	t.Height = func(v float64) float64 { return v / (step * steps) }
	return t.SVG()
}

// roundUp rounds v up to 1, 2, 2.5 or 5 times a power of ten.
func roundUp(v float64) float64 {
	if v <= 0 {
		return 1
	}
	power := math.Pow(10, math.Floor(math.Log10(v)))
	for _, m := range []float64{1, 2, 2.5, 5} {
		if m*power >= v {
			return m * power
		}
	}
	return 10 * power
}

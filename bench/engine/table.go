package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"example.com/kvstore/bench/internal/meter"
)

// A row holds one workload's throughput for each engine, indexed by round. A round that failed or did not run is 0.
type row struct {
	name    string
	engines map[string][]float64
}

// buildRows returns a row for each workload. If hasDrainedRate is true for a workload, it gets a second row whose
// rate includes the time to finish background work.
func buildRows(results []result) []row {
	var all []row
	at := map[string]int{}
	add := func(name string, r result, rate float64) {
		i, ok := at[name]
		if !ok {
			i = len(all)
			at[name] = i
			all = append(all, row{name, map[string][]float64{}})
		}
		rounds := all[i].engines[r.Engine]
		for len(rounds) < r.Round {
			rounds = append(rounds, 0)
		}
		rounds[r.Round-1] = rate
		all[i].engines[r.Engine] = rounds
	}
	for _, r := range results {
		if r.Error == errNoScan.Error() {
			continue
		}
		add(r.Workload, r, r.OpsPerSecond)
		if hasDrainedRate(r.Workload) {
			family, variant, _ := strings.Cut(r.Workload, "/")
			add(family+"-drained/"+variant, r, r.Drained)
		}
	}
	return all
}

// hasDrainedRate reports whether the rate including background work is meaningful for a workload. A synced fill
// ends before background work matters.
func hasDrainedRate(name string) bool {
	return strings.HasPrefix(name, "fill/") || strings.HasPrefix(name, "overwrite/")
}

// rates returns an engine's throughput in each successful round.
func (r row) rates(engine string) []float64 {
	return slices.DeleteFunc(slices.Clone(r.engines[engine]), func(rate float64) bool { return rate == 0 })
}

// ratios divides kvstore's throughput by another engine's, round by round, so that changes in the machine's speed
// cancel out.
func (r row) ratios(engine string) []float64 {
	var all []float64
	for i, rate := range r.engines[engine] {
		if mine := r.engines[ourEngine]; i < len(mine) && rate > 0 && mine[i] > 0 {
			all = append(all, mine[i]/rate)
		}
	}
	return all
}

// tabulate formats the throughput ratios, the disk baseline and all other figures as Markdown.
func tabulate(results []result) string {
	var b strings.Builder
	all := buildRows(results)
	names := enginesOf(results)
	if slices.Contains(names, ourEngine) {
		b.WriteString("Throughput of " + ourEngine + " divided by that of the others; " +
			"above 1 it is faster. Median of the rounds (lowest to highest).\n" +
			"Empty: not run. n/a: it failed, or it cannot scan a range of keys, " +
			"as " + ourEngine + " itself, whose tree is in the order of hashes.\n\n")
		t := meter.NewTable(append([]string{"workload", ourEngine + " /s"}, without(names, ourEngine)...)...)
		for _, r := range all {
			if r.engines[machineEngine] != nil {
				continue
			}
			cells := []string{r.name, "n/a"}
			if mine := r.rates(ourEngine); len(mine) > 0 {
				cells[1] = formatRate(meter.Median(mine))
			}
			for _, name := range without(names, ourEngine) {
				cell := "n/a"
				if r.engines[name] == nil {
					cell = ""
				}
				if of := r.ratios(name); len(of) > 0 {
					cell = meter.Ranged(of)
				}
				cells = append(cells, cell)
			}
			t.Add(cells...)
		}
		b.WriteString(t.String())
	}
	b.WriteString("All figures, medians of the rounds. CPU and allocations are of the whole process. " +
		"Write: bytes to the device for each byte put, background work\n" +
		"included. Space: bytes on disk for each byte of keys and values, all files; " +
		"tables: without logs, at the end and at worst. RSS: peak above that of the\n" +
		"process without a store, mapped files included; " +
		"of budget: the same divided by the memory that the engine was told to keep to, where it takes such an\n" +
		"option; anon: the highest seen without files. Open: data in the page cache. Steady: the worst half second by the median one.\n\n")
	t := meter.NewTable("workload", "engine", "/s", "slowest, fastest", "drained /s", "p50 us",
		"p99 us", "p99.9 us", "max ms", "CPU us/op", "allocs/op", "device B read/op",
		"write", "space", "tables", "worst", "RSS MiB", "of budget", "anon MiB", "open ms", "steady")
	for _, g := range groupResults(results) {
		addFiguresRow(t, g)
	}
	b.WriteString(t.String())
	tabulateLarge(&b, results)
	return b.String()
}

func addFiguresRow(t *meter.Table, g []result) {
	var good []result
	for _, r := range g {
		if r.Error == "" {
			good = append(good, r)
		}
	}
	first := g[0]
	if len(good) == 0 {
		text := "failed"
		if first.Error == errNoScan.Error() {
			text = "n/a"
		}
		t.Add(first.Workload, first.Engine, text)
		return
	}
	of := func(figure func(result) float64) meter.Spread {
		var all []float64
		for _, r := range good {
			all = append(all, figure(r))
		}
		return meter.SpreadOf(all)
	}
	show := func(format string, figure func(result) float64) string {
		if m := of(figure).Median; m != 0 {
			return fmt.Sprintf(format, m)
		}
		return "-"
	}
	rates := of(func(r result) float64 { return r.OpsPerSecond })
	drained := "-"
	if m := of(func(r result) float64 { return r.Drained }).Median; m > 0 && hasDrainedRate(first.Workload) {
		drained = formatRate(m)
	}
	note := ""
	if slices.ContainsFunc(good, func(r result) bool { return r.Capped }) {
		note = " (ended early)"
	}
	if len(good) < len(g) {
		note += fmt.Sprintf(" (%d failed)", len(g)-len(good))
	}
	t.Add(first.Workload, first.Engine, formatRate(rates.Median)+note, formatRate(rates.Low)+", "+formatRate(rates.High), drained,
		show("%.1f", func(r result) float64 { return r.P50 }),
		show("%.1f", func(r result) float64 { return r.P99 }),
		show("%.0f", func(r result) float64 { return r.P999 }),
		show("%.1f", func(r result) float64 { return r.Longest / 1e3 }),
		show("%.2f", func(r result) float64 { return r.CPU }),
		show("%.2f", func(r result) float64 { return r.Allocs }),
		show("%.0f", func(r result) float64 { return r.DeviceReads }),
		show("%.2f", func(r result) float64 { return r.WriteAmp }),
		show("%.2f", func(r result) float64 { return r.Space }),
		show("%.2f", func(r result) float64 { return r.Tables }),
		show("%.2f", func(r result) float64 { return r.TablesWorst }),
		show("%.0f", func(r result) float64 { return r.PeakRSS / (1 << 20) }),
		show("%.2f", func(r result) float64 { return r.budgetFractionUsed() }),
		show("%.0f", func(r result) float64 { return r.AnonymousRSS / (1 << 20) }),
		show("%.1f", func(r result) float64 { return r.OpenSeconds * 1e3 }),
		show("%.2f", func(r result) float64 { return r.Steadiness }))
}

// groupResults groups results by workload and engine. Workloads keep their order, and engines follow the order of
// engineSpecs.
func groupResults(results []result) [][]result {
	var workloads []string
	of := map[[2]string][]result{}
	for _, r := range results {
		if !slices.Contains(workloads, r.Workload) {
			workloads = append(workloads, r.Workload)
		}
		k := [2]string{r.Workload, r.Engine}
		of[k] = append(of[k], r)
	}
	var all [][]result
	for _, w := range workloads {
		for _, e := range append([]string{machineEngine}, engineNames()...) {
			if g := of[[2]string{w, e}]; g != nil {
				all = append(all, g)
			}
		}
	}
	return all
}

// enginesOf returns the names of the engines that have results, in the order of engineSpecs.
func enginesOf(results []result) []string {
	var names []string
	for _, name := range engineNames() {
		if slices.ContainsFunc(results, func(r result) bool { return r.Engine == name }) {
			names = append(names, name)
		}
	}
	return names
}

func without(names []string, one string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == one })
}

// formatRate formats a rate compactly, such as 9500, 12.3k or 1.25M.
func formatRate(f float64) string {
	switch {
	case f >= 1e7:
		return fmt.Sprintf("%.1fM", f/1e6)
	case f >= 1e6:
		return fmt.Sprintf("%.2fM", f/1e6)
	case f >= 1e4:
		return fmt.Sprintf("%.1fk", f/1e3)
	}
	return fmt.Sprintf("%.0f", f)
}

// save writes name.md, and a plot for each family of workloads beside it.
func save(name string, results []result, report string) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	errs := []error{os.WriteFile(name+".md", []byte(report), 0o644)}
	for family, svg := range drawPlots(results) {
		errs = append(errs, os.WriteFile(name+"-"+family+".svg", svg, 0o644))
	}
	return errors.Join(errs...)
}

// readResults reads results from files of JSON lines. It renumbers each file's rounds to follow the previous
// file's.
func readResults(names []string) ([]result, error) {
	var all []result
	before := 0
	for _, name := range names {
		f, err := os.Open(name)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		last := before
		for lines := json.NewDecoder(f); ; {
			var r result
			if err := lines.Decode(&r); errors.Is(err, io.EOF) {
				break
			} else if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			r.Round += before
			last = max(last, r.Round)
			all = append(all, r)
		}
		before = last
	}
	return all, nil
}

package main

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"example.com/kvstore/bench/internal/meter"
)

// roundResults is a list of results, usually the rounds of one system on one workload.
type roundResults []result

// values returns the given figure of each round.
func (rs roundResults) values(figure func(result) float64) (all []float64) {
	for _, r := range rs {
		all = append(all, figure(r))
	}
	return all
}

func (rs roundResults) rates() []float64 { return rs.values(rateOf) }

// byCPU returns a copy of the results in which the rate is operations per second of CPU time.
func (rs roundResults) byCPU() roundResults {
	rs = slices.Clone(rs)
	for i := range rs {
		rs[i].Workload += " by CPU"
		rs[i].OpsPerSecond = 1e6 / rs[i].CPU
	}
	return rs
}

// costColumns lists the latency and resource columns that follow the throughput in a result table.
var costColumns = []struct {
	name string
	of   func(result) float64
}{
	{"p50 us", func(r result) float64 { return r.P50 }},
	{"p99 us", p99Of},
	{"p50 in the call, us", func(r result) float64 { return r.InCallP50 }},
	{"CPU us/op", cpuOf},
	{"peak MB", func(r result) float64 { return r.Peak }},
	{"allocs/op", func(r result) float64 { return r.Allocs }},
	{"socket writes/op", func(r result) float64 { return r.SocketWrites }},
	{"log writes/op", func(r result) float64 { return r.LogWrites }},
	{"log syncs/op", func(r result) float64 { return r.LogSyncs }},
	{"cache misses/op", func(r result) float64 { return r.CacheMisses }},
	{"table reads/op", func(r result) float64 { return r.TableReads }},
	{"hints/op", func(r result) float64 { return r.Hints }},
	{"syscalls/op", func(r result) float64 { return r.Syscalls }},
}

// tabulate formats results as Markdown. For each benchmark setting, it lists the ratios between systems, the
// individual measurements and any failures.
func tabulate(results roundResults) string {
	var b strings.Builder
	for _, all := range meter.GroupBy(results, func(r result) string { return r.Setting }) {
		fmt.Fprintf(&b, "%s Medians, with the lowest and highest round.\n\n", all[0].Setting)
		good := slices.DeleteFunc(slices.Clone(all), func(r result) bool { return r.Failure != "" })
		var ratios, contrasts, storeCPU, steady, events table
		contrasts.addSelfComparisons(good)
		for _, row := range meter.GroupBy(good, func(r result) string { return r.Workload }) {
			cells := meter.GroupBy(row, func(r result) string { return r.System })
			for _, rs := range cells {
				if rs[0].Figures != nil {
					events.addFigureRows(rs)
					continue
				}
				steady.addCosts(rs)
				if suites[rs[0].Suite].inHandlers && rs[0].System != emptySystem {
					storeCPU.addStoreCPU(rs, good)
				}
				for _, peer := range cells {
					compared := suites[rs[0].Suite].compares(peerComparison{rs[0].Workload, rs[0].System, peer[0].System})
					if systems[rs[0].System].ours && !systems[peer[0].System].ours && compared {
						ratios.addRatio(rs, peer)
					}
					if systems[rs[0].System].ours && systems[peer[0].System].released {
						ratios.addRatio(rs.byCPU(), peer.byCPU())
					}
				}
			}
		}
		for _, t := range []table{ratios, contrasts, storeCPU, steady, events} {
			b.WriteString(t.String())
		}
		for _, r := range all {
			if r.Failure != "" {
				fmt.Fprintf(&b, "- Round %d, %s, %s FAILED: %q\n", r.Round, r.Workload, r.System, r.Failure)
			} else if r.Errors > 0 {
				fmt.Fprintf(&b, "- Round %d, %s, %s: %d calls gave errors, such as %q\n",
					r.Round, r.Workload, r.System, r.Errors, r.AnError)
			}
		}
	}
	return b.String()
}

// A table is a Markdown table of benchmark results.
type table struct{ meter.Table }

// ratiosTo divides a figure of rs by the same figure of others. It only pairs results of the same round, because
// the machine's speed varies between rounds.
func (rs roundResults) ratiosTo(others roundResults, figure func(result) float64) (ratios []float64) {
	for _, r := range rs {
		if i := slices.IndexFunc(others, func(p result) bool { return p.Round == r.Round }); i >= 0 {
			ratios = append(ratios, figure(r)/figure(others[i]))
		}
	}
	return ratios
}

func (t *table) addRatio(ours, peer roundResults) {
	ratios := ours.ratiosTo(peer, rateOf)
	if len(ratios) == 0 {
		return
	}
	t.Head = []string{"workload", "system", "ops/s", "peer", "ops/s", "ratio"}
	t.Add(ours[0].Workload, ours[0].System, meter.Short(meter.Median(ours.rates())),
		peer[0].System, meter.Short(meter.Median(peer.rates())), meter.Ranged(ratios))
}

// addStoreCPU adds the CPU time of a request in rs beyond that of the handler without a store. It looks for that
// handler's result of the same round in all.
func (t *table) addStoreCPU(rs, all roundResults) {
	workload := rs[0].Workload
	if workload == "count" {
		// Counters cannot be checked without a store. A get also sends no body, and receives a short one by default.
		workload = "get"
	}
	var without, beyond []float64
	for _, r := range rs {
		baseline := cell{Round: r.Round, Workload: workload, System: emptySystem, Setting: r.Setting}
		if i := slices.IndexFunc(all, func(b result) bool { return b.cell == baseline }); i >= 0 {
			without = append(without, all[i].CPU)
			beyond = append(beyond, r.CPU-all[i].CPU)
		}
	}
	if len(beyond) == 0 {
		return
	}
	t.Head = []string{"workload", "system", "CPU us/op without a store", "CPU us/op beyond that"}
	t.Add(rs[0].Workload, rs[0].System, meter.Ranged(without), meter.Ranged(beyond))
}

func (t *table) addCosts(rs roundResults) {
	t.beginRow(rs, "ops/s")
	for _, c := range costColumns {
		if m := meter.Median(rs.values(c.of)); m == 0 {
			t.addColumn(c.name, "-")
		} else {
			t.addColumn(c.name, meter.Short(math.Round(m*1e3)/1e3))
		}
	}
}

// addFigureRows adds the suite-specific figures of rs: one row per phase, or a single row if there are no phases.
func (t *table) addFigureRows(rs roundResults) {
	var all figures
	for _, r := range rs {
		all = append(all, r.Figures...)
	}
	for i, f := range rs[0].Figures {
		if f.Of == "" && i == 0 {
			t.beginRow(rs, "ops/s before")
		} else if i == 0 || f.Of != rs[0].Figures[i-1].Of {
			t.beginRow(rs, "ops/s")
			t.addColumn("phase", f.Of)
		}
		t.addColumn(f.Name, meter.Ranged(all.values(f.Of, f.Name)))
	}
}

// beginRow starts a row with the workload, system, number of rounds and throughput. rate is the heading of the
// throughput column.
func (t *table) beginRow(rs roundResults, rate string) {
	t.Head = []string{"workload", "system", "rounds", rate}
	t.Rows = append(t.Rows, []string{rs[0].Workload, rs[0].System, fmt.Sprint(len(rs)), meter.Ranged(rs.rates())})
}

// addColumn adds a column to the last row.
func (t *table) addColumn(name, value string) {
	last := len(t.Rows) - 1
	t.Head = append(t.Head, name)
	t.Rows[last] = append(t.Rows[last], value)
}

// A selfComparison is the ratio of one figure between two measurements of kvstore.
type selfComparison struct {
	name              string
	subject, baseline cell
	figure            func(result) float64
}

// selfComparisons is filled by init functions.
var selfComparisons []selfComparison

func rateOf(r result) float64 { return r.OpsPerSecond }
func p99Of(r result) float64  { return r.P99 }
func cpuOf(r result) float64  { return r.CPU }

// addSelfComparisons adds a row for each selfComparison whose two measurements are both in results.
func (t *table) addSelfComparisons(results roundResults) {
	only := func(c cell) roundResults {
		return slices.DeleteFunc(slices.Clone(results), func(r result) bool { return r.Workload != c.Workload || r.System != c.System })
	}
	for _, c := range selfComparisons {
		if ratios := only(c.subject).ratiosTo(only(c.baseline), c.figure); len(ratios) > 0 {
			t.Head = []string{"kvstore against itself", "ratio"}
			t.Add(c.name, meter.Ranged(ratios))
		}
	}
}

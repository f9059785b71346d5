package main

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"
)

// A workload describes a store's initial state and the operations to run on it. Its name has the form
// "family/variant", and the workloads of a family share a plot.
type workload struct {
	Name       string
	ValueBytes int
	Callers    int
	Synced     bool
	// JSON selects the values of generateJSON instead of those of generateValue.
	JSON bool

	// Fill makes the workload start with an empty store and insert new keys in random order.
	Fill bool
	// Keys is the size of the initial data set if Fill is not set.
	Keys uint64

	// These fields are the percentages of each operation. Modifies is a read followed by a write.
	Reads, Updates, Inserts, Scans, Modifies int
	// Draw names the key distribution. See keyspace.
	Draw string

	// The measurement ends after Time or after Ops operations, whichever comes first. Zero means no limit. Warm is
	// the unmeasured warm-up time.
	Time, Warm time.Duration
	Ops        uint64

	// Reopen measures the time to open the store instead of running operations.
	Reopen bool
	// Killed makes the store recover from a process that was killed while writing.
	Killed bool

	// Large marks the workloads that run with -large.
	Large bool
	// MemoryBytes, if set, is a total memory budget that replaces the cache and memtable sizes.
	MemoryBytes int64
	// FewFiles limits the open files to a tenth of the tables.
	FewFiles bool

	// Cold evicts the data set from the page cache before the measurement.
	Cold bool
	// Drain waits for the remaining background work after the measurement.
	Drain bool
	// Samples keeps the throughput of every half second in the result.
	Samples bool
}

// ycsb are the six core workloads of Cooper et al., "Benchmarking Cloud Serving
// Systems with YCSB" (2010), with records of 1 KiB in one piece.
var ycsb = []workload{
	{Name: "ycsb/A", Reads: 50, Updates: 50, Draw: "zipf"},
	{Name: "ycsb/B", Reads: 95, Updates: 5, Draw: "zipf"},
	{Name: "ycsb/C", Reads: 100, Draw: "zipf"},
	{Name: "ycsb/D", Reads: 95, Inserts: 5, Draw: "latest"},
	{Name: "ycsb/E", Scans: 95, Inserts: 5, Draw: "zipf"},
	{Name: "ycsb/F", Reads: 50, Modifies: 50, Draw: "zipf"},
}

// repeatedWithJSON names the workloads that depend most on compression. Each has a variant with JSON values, whose
// name ends in jsonSuffix.
var repeatedWithJSON = []string{"fill/1KiB-16", "beyond-cache/warm", "overwrite/1KiB-16"}

const jsonSuffix = "-json"

// maxScan is the maximum length of a scan. Lengths are uniformly distributed from 1 to maxScan.
const maxScan = 100

// workloads returns all workloads except the "large" family, sized according to p.
func workloads(p profile) []workload {
	var all []workload
	fill := func(synced bool, value, callers int) {
		w := workload{Fill: true, Synced: synced, ValueBytes: value, Callers: callers, Drain: true}
		if synced {
			w.Name = "fill-sync"
			w.Time = p.time
		} else {
			w.Name = "fill"
			w.Time = p.fillTimeout
			w.Ops = uint64(p.fillBytes) / uint64(keyBytes+value)
		}
		w.Name = fmt.Sprintf("%s/%s-%d", w.Name, sizeName(value), callers)
		all = append(all, w)
	}
	for _, synced := range []bool{true, false} {
		for _, callers := range []int{1, 16, 64, 256} {
			fill(synced, 100, callers)
		}
		fill(synced, 1<<10, 16)
		fill(synced, 8<<10, 16)
	}
	read := func(name, draw string, value int, keys uint64) *workload {
		all = append(all, workload{Name: name, Draw: draw, Reads: 100, ValueBytes: value, Keys: keys,
			Callers: 16, Time: p.time, Warm: p.warm})
		return &all[len(all)-1]
	}
	for _, keys := range slices.Compact([]uint64{p.keys, p.manyKeys}) {
		read("read-uniform/"+countName(keys), "uniform", 100, keys)
		read("read-zipf/"+countName(keys), "zipf", 100, keys)
		read("read-absent/"+countName(keys), "absent", 100, keys)
	}
	// "read-first" measures the first second after the store is opened.
	first := read("read-first/"+countName(p.keys), "uniform", 100, p.keys)
	first.Warm = 0
	first.Time = min(p.time, time.Second)
	// "read-early" measures the second and third seconds after the store is opened.
	early := read("read-early/"+countName(p.keys), "uniform", 100, p.keys)
	early.Warm = min(p.time, time.Second)
	early.Time = 2 * min(p.time, time.Second)
	big := uint64(p.bigBytes) / (keyBytes + 1<<10)
	cold := read("beyond-cache/cold", "uniform", 1<<10, big)
	cold.Cold = true
	cold.Warm = 0
	// Limit the reads so that hardly any block is read twice.
	cold.Ops = uint64(p.bigBytes) / (32 << 10)
	read("beyond-cache/warm", "uniform", 1<<10, big)
	for _, w := range ycsb {
		w.ValueBytes = 1 << 10
		w.Keys = big
		w.Callers = 16
		w.Time = p.time
		w.Warm = p.warm
		all = append(all, w)
	}
	for _, killed := range []bool{false, true} {
		w := workload{Name: "reopen/closed", Reopen: true, Killed: killed, ValueBytes: 100, Keys: p.reopenKeys, Callers: 16}
		if killed {
			w.Name = "reopen/killed"
		}
		all = append(all, w)
	}
	all = append(all, workload{Name: "overwrite/1KiB-16", Updates: 100, Draw: "uniform", ValueBytes: 1 << 10, Keys: big,
		Callers: 16, Time: p.overwrite, Samples: true, Drain: true})
	for _, w := range all {
		if slices.Contains(repeatedWithJSON, w.Name) {
			w.Name += jsonSuffix
			w.JSON = true
			w.Samples = false
			all = append(all, w)
		}
	}
	return all
}

// generateValue fills value with the kind of data that the workload stores.
func (w *workload) generateValue(value []byte, number, seed uint64) {
	if w.JSON {
		generateJSON(value, number, seed)
	} else {
		generateValue(value, number, seed)
	}
}

// validValue reports whether the workload could have stored value for the key number.
func (w *workload) validValue(value []byte, number uint64, scratch []byte) bool {
	if w.JSON {
		return validJSON(value, number, w.ValueBytes, scratch)
	}
	return validValue(value, number, w.ValueBytes, scratch)
}

// writes reports whether the workload modifies its data set.
func (w workload) writes() bool { return w.Updates+w.Inserts+w.Modifies > 0 }

// dataSet returns the name of the workload's initial data set.
func (w workload) dataSet() string {
	name := fmt.Sprintf("%s-%s", countName(w.Keys), sizeName(w.ValueBytes))
	if w.JSON {
		name += jsonSuffix
	}
	return name
}

// family returns the part of the workload's name before the slash.
func (w workload) family() string { return path.Dir(w.Name) }

// selectWorkloads returns the workloads that match one of the comma-separated patterns, such as
// "ycsb/*,fill-sync/100B-1" or the family name "fill". An empty string selects all workloads.
func selectWorkloads(all []workload, patterns string) ([]workload, error) {
	if patterns == "" {
		return all, nil
	}
	var some []workload
	for _, w := range all {
		for pattern := range strings.SplitSeq(patterns, ",") {
			ok, err := path.Match(pattern, w.Name)
			if err != nil {
				return nil, fmt.Errorf("%q: %w", pattern, err)
			}
			if ok || pattern == w.family() {
				some = append(some, w)
				break
			}
		}
	}
	if len(some) == 0 {
		return nil, fmt.Errorf("no workload matches %q; -list shows them", patterns)
	}
	return some, nil
}

func sizeName(n int) string {
	if n >= 1<<10 && n%(1<<10) == 0 {
		return fmt.Sprintf("%dKiB", n>>10)
	}
	return fmt.Sprintf("%dB", n)
}

func countName(n uint64) string {
	switch {
	case n >= 1e6:
		return fmt.Sprintf("%.4gM", float64(n)/1e6)
	case n >= 1e3:
		return fmt.Sprintf("%.4gk", float64(n)/1e3)
	}
	return fmt.Sprint(n)
}

// mainRows names the workloads of the default run.
func mainRows(p profile) []string {
	small := countName(p.keys)
	large := countName(p.manyKeys)
	return []string{
		"fill-sync/100B-1", "fill-sync/100B-16", "fill-sync/100B-64", "fill-sync/100B-256",
		"fill/100B-16", "fill/1KiB-16", "fill/8KiB-16", "fill/1KiB-16-json",
		"read-uniform/" + small, "read-first/" + small, "read-zipf/" + small, "read-absent/" + small,
		"read-uniform/" + large, "read-zipf/" + large, "read-absent/" + large,
		"beyond-cache/cold", "beyond-cache/warm",
		"ycsb/A", "ycsb/B",
		"reopen/closed", "reopen/killed",
		"overwrite/1KiB-16",
	}
}

// planRound returns the workloads of one round. The -workloads flag can also select workloads outside mainRows.
func planRound(o options) ([]workload, error) {
	if o.large > 0 {
		return selectWorkloads(largeWorkloads(o), o.workloads)
	}
	all := workloads(o.profile)
	if o.mainOnly && o.workloads == "" {
		wanted := mainRows(o.profile)
		all = slices.DeleteFunc(all, func(w workload) bool { return !slices.Contains(wanted, w.Name) })
	}
	return selectWorkloads(all, o.workloads)
}

package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"example.com/kvstore/bench/internal/meter"
)

// The "large" workloads read stores whose indexes and filters exceed the engine's memory. A small memory budget
// simulates a much larger data set. These workloads run only with -large, for kvstore and Pebble.

// A bulkLoader is an engine that can build a large data set cheaply.
type bulkLoader interface {
	// grow adds the keys numbered [from, to) and leaves no compactions pending.
	grow(from, to uint64, valueBytes int) error
}

// A shapeReporter is an engine that reports statistics about its tables and their metadata.
type shapeReporter interface{ shape() treeShape }

// A treeShape holds statistics about an LSM tree after a measurement.
type treeShape struct {
	Tables     int `json:"tables"`
	OpenTables int `json:"open_tables"`
	// Runs is the maximum number of sorted runs that a get may have to search.
	Runs int `json:"runs"`
	// RawBytes is the uncompressed size of the keys and values in the tables.
	RawBytes uint64 `json:"raw_bytes"`
	// Upper is the fraction of records above the bottom level.
	Upper float64 `json:"upper_share"`
	// Metadata is the size of the indexes and filters in memory.
	Metadata int64 `json:"metadata_bytes"`
	// Outlines is the size of the top-level indexes, the part of Metadata that must stay in memory.
	Outlines  int64  `json:"outline_bytes"`
	Compacted uint64 `json:"compacted_bytes"`
}

// largeWorkloads returns five workloads of uniform gets, which run with:
//   - ample memory
//   - a sixteenth of that memory
//   - file descriptors for only a tenth of the tables
//   - both limits
//   - little memory and a cold page cache
func largeWorkloads(o options) []workload {
	ample := 16 * o.largeMemory
	little := o.largeMemory
	all := []workload{
		{Name: "large/ample", MemoryBytes: ample},
		{Name: "large/little", MemoryBytes: little},
		{Name: "large/ample-files", MemoryBytes: ample, FewFiles: true},
		{Name: "large/little-files", MemoryBytes: little, FewFiles: true},
		{Name: "large/cold", MemoryBytes: little, Cold: true},
	}
	raw := o.large * uint64(keyBytes+o.largeValue)
	for i := range all {
		w := &all[i]
		w.Large = true
		w.Keys = o.large
		w.ValueBytes = o.largeValue
		w.Reads = 100
		w.Draw = "uniform"
		w.Callers = 16
		w.Time = o.time
		w.Warm = o.warm
		// Limit the gets so that hardly any record, or with a cold cache hardly any block, is read twice.
		w.Ops = max(raw/(128<<10), 1)
		if w.Cold {
			w.Ops = max(w.Ops/4, 1)
		}
	}
	return all
}

// grow extends a large data set to the workload's number of keys. A file next to the store records how many keys it
// already has.
func (j job) grow(p engineSpec) error {
	w := j.Workload
	countFile := j.Dir + ".keys"
	var have uint64
	text, err := os.ReadFile(countFile)
	if err == nil {
		have, err = strconv.ParseUint(string(text), 10, 64)
	}
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return err
	case have > w.Keys:
		return fmt.Errorf("%s has %d keys already", j.Dir, have)
	case have == w.Keys:
		return nil
	}
	e, err := j.open(p)
	if err != nil {
		return err
	}
	g, ok := e.(bulkLoader)
	if !ok {
		return errors.Join(errors.New("the engine has no large data set"), e.close())
	}
	if err := errors.Join(g.grow(have, w.Keys, w.ValueBytes), e.close()); err != nil {
		return err
	}
	return os.WriteFile(countFile, strconv.AppendUint(nil, w.Keys, 10), 0o644)
}

// countTables returns the number of table files under dir.
func countTables(dir string) (n int, err error) {
	err = eachFile(dir, func(path string, _ fs.FileInfo) error {
		if strings.HasSuffix(path, ".table") || strings.HasSuffix(path, ".sst") {
			n++
		}
		return nil
	})
	return n, err
}

// tabulateLarge writes a table with the cost of a get in each "large" workload, and kvstore's tree statistics.
func tabulateLarge(b *strings.Builder, results []result) {
	var large [][]result
	ample := map[string]map[int]float64{} // CPU by engine and round
	for _, g := range groupResults(results) {
		if strings.HasPrefix(g[0].Workload, "large/") {
			large = append(large, g)
		}
		if g[0].Workload == "large/ample" {
			ample[g[0].Engine] = map[int]float64{}
			for _, r := range g {
				ample[r.Engine][r.Round] = r.CPU
			}
		}
	}
	if len(large) == 0 {
		return
	}
	b.WriteString("A get from a large store. Reads are system calls. " +
		"Upper: the share of the records above the bottoms. Resident: the outlines,\n" +
		"scaled to 10 TB of such keys and values. Compacted: what background work wrote meanwhile, in the worst round; it should be 0.\n\n")
	t := meter.NewTable("workload", "engine", "CPU us", "of large/ample", "reads", "tables",
		"open", "runs", "upper", "metadata MiB", "resident MB", "compacted MB")
	for _, g := range large {
		var cpu, ratios, reads []float64
		var s treeShape
		var compacted uint64
		for _, r := range g {
			if r.Error != "" {
				continue
			}
			cpu = append(cpu, r.CPU)
			reads = append(reads, r.Reads)
			if base := ample[r.Engine][r.Round]; base > 0 {
				ratios = append(ratios, r.CPU/base)
			}
			s = r.Shape
			compacted = max(compacted, r.Shape.Compacted)
		}
		cells := []string{g[0].Workload, g[0].Engine, fmt.Sprintf("%.2f", meter.SpreadOf(cpu).Median),
			"", fmt.Sprintf("%.2f", meter.SpreadOf(reads).Median)}
		if len(ratios) > 0 {
			cells[3] = meter.Ranged(ratios)
		}
		if s.Tables > 0 {
			cells = append(cells, strconv.Itoa(s.Tables), strconv.Itoa(s.OpenTables), strconv.Itoa(s.Runs), fmt.Sprintf("%.2f", s.Upper),
				fmt.Sprintf("%.1f", float64(s.Metadata)/(1<<20)), fmt.Sprintf("%.0f", float64(s.Outlines)/float64(s.RawBytes)*1e7),
				fmt.Sprintf("%.0f", float64(compacted)/1e6))
		}
		t.Add(cells...)
	}
	b.WriteString(t.String())
}

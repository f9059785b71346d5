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

// The family "large" reads stores whose indexes and filters exceed the memory of the engine. Small
// memory stands in for much data. These workloads run only with -large, with kvstore and Pebble.

// A bulkLoader is an engine with a cheap way to a large data set.
type bulkLoader interface {
	// grow adds the keys with the numbers from one up to another, and leaves no work that is due.
	grow(from, to uint64, valueBytes int) error
}

// A shapeReporter engine tells what its tables and their metadata are like.
type shapeReporter interface{ shape() treeShape }

// A treeShape is the state of a store after a measurement.
type treeShape struct {
	Tables     int     `json:"tables"`
	OpenTables int     `json:"open_tables"`
	Runs       int     `json:"runs"`           // the most that a get may have to ask
	RawBytes   uint64  `json:"raw_bytes"`      // of keys and values in the tables
	Upper      float64 `json:"upper_share"`    // of the records, above the bottoms
	Metadata   int64   `json:"metadata_bytes"` // in memory
	Outlines   int64   `json:"outline_bytes"`  // of those, what must be
	Compacted  uint64  `json:"compacted_bytes"`
}

// largeWorkloads gives uniform gets with ample memory, with a sixteenth of it, with descriptors for a
// tenth of the tables, and with both limits. One more reads from the device, with little memory.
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
		// So few that hardly any record is read twice, and from the device hardly any block.
		w.Ops = max(raw/(128<<10), 1)
		if w.Cold {
			w.Ops = max(w.Ops/4, 1)
		}
	}
	return all
}

// grow brings a large data set to its size. A file beside the store has the number of its keys.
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

// countTables gives the number of table files of a store.
func countTables(dir string) (n int, err error) {
	err = eachFile(dir, func(path string, _ fs.FileInfo) error {
		if strings.HasSuffix(path, ".table") || strings.HasSuffix(path, ".sst") {
			n++
		}
		return nil
	})
	return n, err
}

// tabulateLarge shows what a get of the large workloads costs, and the shape of our store.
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
	b.WriteString("A get from a large store. Reads are system calls. Upper: the share of the records above the bottoms. Resident: the outlines,\n" +
		"scaled to 10 TB of such keys and values. Compacted: what background work wrote meanwhile, in the worst round; it should be 0.\n\n")
	t := meter.NewTable("workload", "engine", "CPU us", "of large/ample", "reads", "tables", "open", "runs", "upper", "metadata MiB", "resident MB", "compacted MB")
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
		cells := []string{g[0].Workload, g[0].Engine, fmt.Sprintf("%.2f", meter.SpreadOf(cpu).Median), "", fmt.Sprintf("%.2f", meter.SpreadOf(reads).Median)}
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

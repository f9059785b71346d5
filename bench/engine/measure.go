package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// A measurement is the state of the parent process, which starts the jobs and collects their results.
type measurement struct {
	options
	ctx     context.Context
	dir     string
	results []result
	// lines writes each result to the output file as soon as it is available.
	lines *json.Encoder
	// dropped maps the engines that were excluded from the run to the reason.
	dropped map[string]error
}

// measure loads the data sets and runs all rounds, saving each result immediately. After an error or interrupt, it
// also returns the results so far. If an engine fails, the failure is recorded and the other engines continue.
func measure(ctx context.Context, o options) ([]result, error) {
	steps, err := planRound(o)
	if err != nil {
		return nil, err
	}
	engines, err := selectEngines(o.engines)
	if err != nil {
		return nil, err
	}
	if o.deadline > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, o.deadline, fmt.Errorf("the run reached -deadline %v", o.deadline))
		defer cancel()
	}
	if (o.rounds < 1 && o.keep == "") || o.keys < 1 || o.manyKeys < 1 || o.reopenKeys < 1 || o.fillBytes < 1<<20 || o.bigBytes < 1<<20 {
		return nil, errors.New("at least one round, one key, and 1 MiB of data")
	}
	if o.large > 0 && (o.largeValue < 2*headerBytes || o.largeValue > poolBytes || o.largeMemory < 1<<20) {
		return nil, fmt.Errorf("-value must be %d to %d, and -memory at least 1 MiB", 2*headerBytes, poolBytes)
	}
	if o.profiles != "" {
		if err := os.MkdirAll(o.profiles, 0o755); err != nil {
			return nil, err
		}
	}
	m := &measurement{options: o, ctx: ctx, lines: json.NewEncoder(io.Discard), dropped: map[string]error{}}
	if o.out != "" {
		if err := os.MkdirAll(filepath.Dir(o.out), 0o755); err != nil {
			return nil, err
		}
		f, err := os.Create(o.out + ".jsonl")
		if err != nil {
			return nil, err
		}
		defer f.Close()
		m.lines = json.NewEncoder(f)
	}
	if m.dir, err = os.MkdirTemp(o.dir, "kvstore-bench-"); err != nil {
		return nil, err
	}
	defer os.RemoveAll(m.dir)
	if err := m.loadDataSets(steps, engines); err != nil {
		return nil, err
	}
	for round := range o.rounds {
		if err := m.addDiskBaseline(round); err != nil {
			return m.results, err
		}
		for i, w := range steps {
			for k := range engines {
				// Rotate the order, so that no engine always runs first.
				p := engines[(k+i+round)%len(engines)]
				r, err := m.runWorkload(round, p, w)
				if ctx.Err() != nil {
					return m.results, context.Cause(ctx)
				}
				if err != nil {
					r = result{Workload: w.Name, Engine: p.name, Error: err.Error()}
				}
				if err := m.addResult(round, r); err != nil {
					return m.results, err
				}
			}
		}
	}
	if o.rounds < 1 {
		return nil, errors.Join(slices.Collect(maps.Values(m.dropped))...)
	}
	return m.results, joinFailures(m.results)
}

// addDiskBaseline measures the raw disk and records the results. It does nothing with -large, where synced writes
// and sequential reads are irrelevant.
func (m *measurement) addDiskBaseline(round int) error {
	if m.large > 0 {
		return nil
	}
	floors, err := measureDiskBaseline(m.dir, m.time, min(maxBaselineReadBytes, m.fillBytes))
	for _, r := range floors {
		err = errors.Join(err, m.addResult(round, r))
	}
	return err
}

func (m *measurement) addResult(round int, r result) error {
	r.Round = round + 1
	m.results = append(m.results, r)
	line := fmt.Sprintf("%12.0f /s", r.OpsPerSecond)
	if r.Error != "" {
		line = r.Error
	}
	fmt.Fprintf(os.Stderr, "round %d  %-20s %-12s %s\n", r.Round, r.Workload, r.Engine, line)
	return m.lines.Encode(r)
}

// loadDataSets creates the initial data sets of all workloads. An engine that fails to load one is dropped from the
// run.
func (m *measurement) loadDataSets(steps []workload, engines []engineSpec) error {
	var made []string
	for _, s := range steps {
		w := workload{Name: "load", Keys: s.Keys, ValueBytes: s.ValueBytes, JSON: s.JSON, Callers: 16, Large: s.Large}
		for _, p := range engines {
			home := m.dataSetDir(p, w)
			if s.Fill || slices.Contains(made, home) || m.dropped[p.name] != nil {
				continue
			}
			made = append(made, home)
			began := time.Now()
			_, err := m.runInChild(job{Engine: p.name, Dir: home, Load: true, Workload: w})
			if m.ctx.Err() != nil {
				return context.Cause(m.ctx)
			}
			if err != nil {
				m.dropEngine(p.name, "load of "+w.dataSet(), err)
				continue
			}
			fmt.Fprintf(os.Stderr, "loaded   %-20s %-12s %12.1f s\n", w.dataSet(), p.name, time.Since(began).Seconds())
		}
	}
	return nil
}

// dataSetDir returns the directory of an engine's data set for w.
func (m *measurement) dataSetDir(p engineSpec, w workload) string {
	if w.Large && m.keep != "" {
		return filepath.Join(m.keep, p.name+"-"+sizeName(w.ValueBytes))
	}
	return filepath.Join(m.dir, p.name, w.dataSet())
}

// runWorkload runs one workload with one engine.
func (m *measurement) runWorkload(round int, p engineSpec, w workload) (result, error) {
	if w.Scans > 0 && !p.canScan {
		return result{}, errNoScan
	}
	if err := m.dropped[p.name]; err != nil {
		return result{}, err
	}
	defer os.RemoveAll(filepath.Join(m.dir, "run"))
	j := job{Engine: p.name, Dir: filepath.Join(m.dir, "run"), Workload: w, Verify: m.verify, Seed: uint64(round+1) << 8}
	if m.profiles != "" {
		name := fmt.Sprintf("%s_%s_%d.pprof", strings.ReplaceAll(w.Name, "/", "-"), p.name, round+1)
		j.Profile = filepath.Join(m.profiles, name)
	}
	switch {
	case w.Fill:
	case w.writes(), w.Killed:
		if err := copyFiles(j.Dir, m.dataSetDir(p, w)); err != nil {
			return result{}, err
		}
	default:
		j.Dir = m.dataSetDir(p, w)
	}
	if w.Killed {
		if err := m.startAndKillWriter(j); err != nil {
			return result{}, err
		}
	}
	return m.runInChild(j)
}

// command returns the command that runs j in a child process. It does not start the command.
func (m *measurement) command(j job) (*exec.Cmd, error) {
	j.Quiet = m.quiet
	j.CacheBytes = m.cacheBytes
	j.MemtableBytes = m.memtableBytes
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	text, err := json.Marshal(j)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(m.ctx, self)
	cmd.Env = append(os.Environ(), jobVariable+"="+string(text))
	return cmd, nil
}

// runInChild runs j in a child process and returns its result.
func (m *measurement) runInChild(j job) (r result, err error) {
	cmd, err := m.command(j)
	if err != nil {
		return r, err
	}
	var out, stderr bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		return r, err
	}
	ended := m.enforceLimits(cmd.Process, j)
	err = cmd.Wait()
	if err := ended(); err != nil {
		return r, err
	}
	if err != nil {
		first, _, _ := strings.Cut(strings.TrimSpace(stderr.String()), "\n")
		return r, fmt.Errorf("%w: %s", err, first)
	}
	return r, json.Unmarshal(out.Bytes(), &r)
}

// joinFailures combines the errors in results, ignoring errNoScan.
func joinFailures(results []result) error {
	var errs []error
	for _, r := range results {
		if r.Error != "" && r.Error != errNoScan.Error() {
			errs = append(errs, fmt.Errorf("%s with %s: %s", r.Workload, r.Engine, r.Error))
		}
	}
	return errors.Join(errs...)
}

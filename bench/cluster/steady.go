package main

import (
	"context"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// An outcome holds the figures of one measurement, summed over all processes. Per-operation figures are divided by
// the operations of all callers. A figure that was not measured is 0.
type outcome struct {
	Seconds      float64 `json:"seconds,omitzero"`
	Ops          uint64  `json:"ops,omitzero"`
	Errors       uint64  `json:"errors,omitzero"`
	OpsPerSecond float64 `json:"ops_per_second,omitzero"`
	P50          float64 `json:"p50_us,omitzero"`
	P99          float64 `json:"p99_us,omitzero"`
	InCallP50    float64 `json:"in_call_p50_us,omitzero"`
	CPU          float64 `json:"cpu_us_per_op,omitzero"`
	Allocs       float64 `json:"allocs_per_op,omitzero"`
	SocketWrites float64 `json:"socket_writes_per_op,omitzero"`
	LogWrites    float64 `json:"log_writes_per_op,omitzero"`
	LogSyncs     float64 `json:"log_syncs_per_op,omitzero"`
	CacheMisses  float64 `json:"cache_misses_per_op,omitzero"`
	TableReads   float64 `json:"table_reads_per_op,omitzero"`
	Hints        float64 `json:"hints_per_op,omitzero"`
	Syscalls     float64 `json:"syscalls_per_op,omitzero"`
	Peak         float64 `json:"peak_resident_mb,omitzero"` // sum of the nodes' peaks
	AnError      string  `json:"an_error,omitzero"`
	// Figures holds additional figures that are specific to the suite.
	Figures figures        `json:"figures,omitzero"`
	Series  *latencySeries `json:"series,omitzero"`
}

func (r *outcome) addFigure(name string, value float64) {
	r.Figures = append(r.Figures, figure{Name: name, Value: value})
}

func (r *outcome) noSuccessError() error {
	return fmt.Errorf("no call succeeded in the measured time, and %d failed %s", r.Errors, r.AnError)
}

// measureSteady runs one workload in all processes during the same time window.
func (c *cluster) measureSteady(ctx context.Context, o options, w workload) (outcome, error) {
	from := time.Now().Add(startDelay + o.warm)
	cmd := command{Do: "run", Mix: w.mix, From: from, Until: from.Add(o.time)}
	if err := c.send(c.distributeCallers(o, cmd, w.name)); err != nil {
		return outcome{}, err
	}
	var syscalls float64
	if o.perf && c.system.ours && sleepUntil(ctx, from) == nil {
		syscalls = c.countSyscalls(ctx, o.time)
	}
	answers, err := c.collectAnswers()
	r := summarize(o.time, answers)
	if err == nil && r.Ops == 0 {
		err = r.noSuccessError()
	}
	r.Syscalls = syscalls / float64(max(r.Ops, 1))
	return r, err
}

// summarize adds up what the nodes measured.
func summarize(d time.Duration, answers []answer) outcome {
	var all tally
	var sum counters
	var peak int64
	for _, a := range answers {
		all.merge(&a.Tally)
		peak += a.Peak
		sum.CPU += a.After.CPU - a.Before.CPU
		sum.Mallocs += a.After.Mallocs - a.Before.Mallocs
		sum.SocketWrites += a.After.SocketWrites - a.Before.SocketWrites
		sum.LogWrites += a.After.LogWrites - a.Before.LogWrites
		sum.LogSyncs += a.After.LogSyncs - a.Before.LogSyncs
		sum.CacheMisses += a.After.CacheMisses - a.Before.CacheMisses
		sum.TableReads += a.After.TableReads - a.Before.TableReads
		sum.Hints += a.After.Hints - a.Before.Hints
	}
	ops := float64(max(all.Count(), 1))
	return outcome{
		Seconds: d.Seconds(), Ops: all.Count(), Errors: all.Errors, AnError: all.AnError,
		OpsPerSecond: float64(all.Count()) / d.Seconds(),
		P50:          all.Micros(0.50),
		P99:          all.Micros(0.99),
		InCallP50:    all.InCall.Micros(0.50),
		CPU:          float64(sum.CPU) / 1e3 / ops,
		Allocs:       float64(sum.Mallocs) / ops,
		SocketWrites: float64(sum.SocketWrites) / ops,
		LogWrites:    float64(sum.LogWrites) / ops,
		LogSyncs:     float64(sum.LogSyncs) / ops,
		CacheMisses:  float64(sum.CacheMisses) / ops,
		TableReads:   float64(sum.TableReads) / ops,
		Hints:        float64(sum.Hints) / ops,
		Peak:         float64(peak) / 1e6,
	}
}

// countSyscalls counts the system calls of all nodes with perf. It returns 0 if perf is missing or lacks
// permission.
func (c *cluster) countSyscalls(ctx context.Context, d time.Duration) float64 {
	var pids []string
	for _, p := range c.nodes {
		pids = append(pids, strconv.Itoa(p.cmd.Process.Pid))
	}
	cmd := exec.CommandContext(ctx, "perf", "stat", "-x", ",", "-e", "raw_syscalls:sys_enter", "-p", strings.Join(pids, ","),
		"sleep", strconv.FormatFloat(d.Seconds(), 'f', 3, 64))
	setProcessGroup(cmd)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return 0
	}
	first, _, _ := strings.Cut(string(out), ",")
	n, err := strconv.ParseFloat(first, 64)
	if err != nil {
		return 0
	}
	return n
}

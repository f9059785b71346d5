package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// This file contains the "lasting" suite, which sustains a load for minutes and measures the background work that
// the load leaves behind.

const (
	// laps is the number of times that resource usage is sampled during the load. The last third of the samples is
	// compared with the middle third.
	laps = 18
	// The nodes count as idle if together they use less than maxIdleCores of CPU over one idlePollInterval.
	maxIdleCores     = 0.1
	idlePollInterval = time.Second
	// horizonProbes is the number of keys that are sampled to estimate how far the tombstone GC horizon lags.
	horizonProbes = 64
)

func init() {
	suites["lasting"] = suite{
		workloads: []workload{{name: "half-rate", load: 0.5}, {name: "full-rate"}},
		systems:   []string{"kvstore"},
		warm:      time.Second, time: 3 * time.Minute, deadline: 5 * time.Second,
		cellTimeout: 5 * time.Minute, measure: (*cluster).measureDeferredWork,
	}
}

// A resourceUsage is a snapshot of the cumulative CPU time and I/O, the current size, and the pending work of one
// or more nodes.
type resourceUsage struct {
	At  time.Time
	CPU time.Duration
	// Read counts the bytes read from files, and Compacted the part that compactions read.
	Read, Compacted  int64
	Written          int64 // bytes written to the device
	Tables, Resident int64
	// Owes is true if hints, anti-entropy exchanges or compactions are pending.
	Owes bool
	// Horizon is the oldest sampled horizon (the time up to which all owners have every write), or zero if there is
	// none yet.
	Horizon time.Time
}

// measureDeferredWork overwrites existing keys at the workload's fraction of the peak rate. It waits for the
// cluster to be idle before and after, so that all resources used in between can be attributed to the puts.
func (c *cluster) measureDeferredWork(ctx context.Context, o options, w workload) (r outcome, err error) {
	if (!c.system.ours && !c.system.released) || c.system.dial != nil {
		return r, errors.New("this suite is for kvstore with callers in its nodes")
	}
	if err := c.fill(w); err != nil {
		return r, err
	}
	lap := o
	rate := 0.0
	lap.time = o.time / laps
	lap.profiles = ""
	if w.load > 0 {
		peak, err := c.measureSteady(ctx, lap, w)
		if err != nil {
			return r, err
		}
		rate = w.load * peak.OpsPerSecond
	}
	before, err := c.awaitIdle(ctx)
	if err != nil {
		return r, err
	}
	var all []answer
	var samples []resourceUsage
	for range laps {
		from := time.Now().Add(startDelay)
		cmd := command{Do: "run", Rate: rate / float64(len(c.nodes)), From: from, Until: from.Add(lap.time)}
		answers, err := c.runOnAll(c.distributeCallers(lap, cmd, w.name))
		if err != nil {
			return r, err
		}
		sample, err := c.totalUsage()
		if err != nil {
			return r, err
		}
		all = append(all, answers...)
		samples = append(samples, sample)
	}
	r = summarize(o.time, all)
	if r.Ops == 0 {
		return r, r.noSuccessError()
	}
	// Omit the peak memory, which summarize has added up over all laps.
	r.Peak = 0
	after, err := c.awaitIdle(ctx)
	r.addDeferredWorkFigures(before, samples, after)
	return r, err
}

// addDeferredWorkFigures derives figures from the resource usage before the load, after each lap, and once the
// cluster is idle again.
func (r *outcome) addDeferredWorkFigures(before resourceUsage, samples []resourceUsage, after resourceUsage) {
	last := samples[len(samples)-1]
	puts := float64(r.Ops)
	highest := func(samples []resourceUsage, of func(resourceUsage) float64) (peak float64) {
		for _, l := range samples {
			peak = max(peak, of(l))
		}
		return peak
	}
	// Ignore the first third of the samples, during which memory is still filling up.
	growth := func(of func(resourceUsage) float64) float64 {
		third := len(samples) / 3
		return highest(samples[2*third:], of) / max(highest(samples[third:2*third], of), 1)
	}
	r.addFigure("p99 ms", r.P99/1e3)
	r.addFigure("oldest horizon, s", highest(samples, func(l resourceUsage) float64 {
		// The horizon is the time up to which all owners have every write. Count its lag from the start of the load
		// at the earliest, because all earlier writes were already replicated.
		return min(l.At.Sub(l.Horizon), l.At.Sub(before.At)).Seconds()
	}))
	r.addFigure("tables, last third / middle", growth(func(l resourceUsage) float64 { return float64(l.Tables) }))
	r.addFigure("memory, last third / middle", growth(func(l resourceUsage) float64 { return float64(l.Resident) }))
	r.addFigure("until rest, s", after.At.Sub(last.At).Seconds())
	r.addFigure("CPU after / during", float64(after.CPU-last.CPU)/float64(max(last.CPU-before.CPU, 1)))
	r.addFigure("all CPU, us/put", float64(after.CPU-before.CPU)/1e3/puts)
	r.addFigure("read besides compaction, B/put", float64(max(after.Read-before.Read-after.Compacted+before.Compacted, 0))/puts)
	r.addFigure("written, B/put", float64(after.Written-before.Written)/puts)
}

// awaitIdle waits until all owners are known to have every write, no background work is pending, and the nodes use
// almost no CPU.
func (c *cluster) awaitIdle(ctx context.Context) (resourceUsage, error) {
	began := time.Now()
	for last := (resourceUsage{}); ; {
		now, err := c.totalUsage()
		idle := !last.At.IsZero() && (now.CPU-last.CPU).Seconds() < maxIdleCores*now.At.Sub(last.At).Seconds()
		if err != nil || (idle && !now.Owes && now.Horizon.After(began)) {
			return now, err
		}
		if err := sleepUntil(ctx, now.At.Add(idlePollInterval)); err != nil {
			return now, fmt.Errorf("waiting for rest: %w", err)
		}
		last = now
	}
}

// totalUsage returns the combined resource usage of all nodes.
func (c *cluster) totalUsage() (resourceUsage, error) {
	answers, err := runCommand(c.nodes, "ledger")
	sum := resourceUsage{At: time.Now(), Horizon: time.Now()}
	for _, a := range answers {
		l := a.Ledger
		sum.CPU += l.CPU
		sum.Read += l.Read
		sum.Compacted += l.Compacted
		sum.Written += l.Written
		sum.Tables += l.Tables
		sum.Resident += l.Resident
		sum.Owes = sum.Owes || l.Owes
		sum.Horizon = slices.MinFunc([]time.Time{sum.Horizon, l.Horizon}, time.Time.Compare)
	}
	return sum, err
}

// readUsage returns this node's resource usage. It gets the horizon from Explain, because older releases have no
// metric for it.
func (c *childProcess) readUsage(ctx context.Context) (resourceUsage, error) {
	db := c.node.(kvNode).db
	m := db.Metrics()
	l := resourceUsage{
		CPU: meter.Self.CPU(), Read: int64(meter.Self.ReadBytes() - m.Transport.BytesIn), Compacted: int64(m.Engine.CompactionReadBytes),
		Written: int64(meter.Self.DeviceWritten()), Tables: int64(m.Engine.TableBytes), Resident: int64(meter.Self.Resident()),
		Owes: m.PendingHints+m.NeedExchange > 0 || m.Engine.DebtBytes > 0, Horizon: time.Now(),
	}
	for i := 0; i < horizonProbes && c.id == nodeID(0); i++ {
		// Only the first node samples horizons, because Explain queries all owners of a key.
		e, err := db.Explain(ctx, fmt.Sprint("probe", i))
		if err != nil {
			return l, err
		}
		l.Horizon = slices.MinFunc([]time.Time{l.Horizon, e.Horizon}, time.Time.Compare)
	}
	return l, nil
}

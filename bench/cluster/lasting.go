package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// This file has the suite that keeps a load up for minutes, and counts the work that it leaves for later.

const (
	// laps is how often the nodes are looked at under the load. Thirds of them are compared.
	laps = 18
	// Nodes are at rest when they owe nothing, and together use less than maxIdleCores for a look.
	maxIdleCores, idlePollInterval = 0.1, time.Second
	// horizonProbes is how many keys stand for all partitions.
	horizonProbes = 64
)

func init() {
	suites["lasting"] = suite{
		workloads: []workload{{name: "half-rate", load: 0.5}, {name: "full-rate"}},
		systems:   []string{"kvstore"},
		warm:      time.Second, time: 3 * time.Minute, deadline: 5 * time.Second, cellTimeout: 5 * time.Minute, measure: (*cluster).measureDeferredWork,
	}
}

// A resourceUsage is what nodes have spent so far, and what they hold and owe now.
type resourceUsage struct {
	At               time.Time
	CPU              time.Duration
	Read, Compacted  int64 // bytes from files, and the part of them that compactions took
	Written          int64 // bytes to the device
	Tables, Resident int64
	Owes             bool      // hints, comparisons or compactions
	Horizon          time.Time // the oldest; zero if there is none yet
}

// measureDeferredWork overwrites stored keys at the workload's part of the peak rate. The cluster is at rest before and
// after, so all that it spends in between is due to these puts.
func (c *cluster) measureDeferredWork(ctx context.Context, o options, w workload) (r outcome, err error) {
	if (!c.system.ours && !c.system.released) || c.system.dial != nil {
		return r, errors.New("this suite is for kvstore with callers in its nodes")
	}
	if err := c.fill(w); err != nil {
		return r, err
	}
	lap, rate := o, 0.0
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
		answers, err := c.runOnAll(c.distributeCallers(lap, command{Do: "run", Rate: rate / float64(len(c.nodes)), From: from, Until: from.Add(lap.time)}, w.name))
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
	r.Peak = 0 // it is the sum over all laps
	after, err := c.awaitIdle(ctx)
	r.addDeferredWorkFigures(before, samples, after)
	return r, err
}

// addDeferredWorkFigures adds the figures of a load, from the ledgers at rest before it, after each lap, and at rest again.
func (r *outcome) addDeferredWorkFigures(before resourceUsage, samples []resourceUsage, after resourceUsage) {
	last := samples[len(samples)-1]
	puts := float64(r.Ops)
	highest := func(samples []resourceUsage, of func(resourceUsage) float64) (peak float64) {
		for _, l := range samples {
			peak = max(peak, of(l))
		}
		return peak
	}
	growth := func(of func(resourceUsage) float64) float64 { // the first third is left out, since memory fills in it
		third := len(samples) / 3
		return highest(samples[2*third:], of) / max(highest(samples[third:2*third], of), 1)
	}
	r.addFigure("p99 ms", r.P99/1e3)
	r.addFigure("oldest horizon, s", highest(samples, func(l resourceUsage) float64 {
		return min(l.At.Sub(l.Horizon), l.At.Sub(before.At)).Seconds() // nothing was unproven before the load
	}))
	r.addFigure("tables, last third / middle", growth(func(l resourceUsage) float64 { return float64(l.Tables) }))
	r.addFigure("memory, last third / middle", growth(func(l resourceUsage) float64 { return float64(l.Resident) }))
	r.addFigure("until rest, s", after.At.Sub(last.At).Seconds())
	r.addFigure("CPU after / during", float64(after.CPU-last.CPU)/float64(max(last.CPU-before.CPU, 1)))
	r.addFigure("all CPU, us/put", float64(after.CPU-before.CPU)/1e3/puts)
	r.addFigure("read besides compaction, B/put", float64(max(after.Read-before.Read-after.Compacted+before.Compacted, 0))/puts)
	r.addFigure("written, B/put", float64(after.Written-before.Written)/puts)
}

// awaitIdle waits until the horizon has passed all writes so far, nothing is owed, and the nodes are nearly idle.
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

// totalUsage adds up those of the nodes.
func (c *cluster) totalUsage() (resourceUsage, error) {
	answers, err := runCommand(c.nodes, "ledger")
	sum := resourceUsage{At: time.Now(), Horizon: time.Now()}
	for _, a := range answers {
		l := a.Ledger
		sum.CPU = sum.CPU + l.CPU
		sum.Read = sum.Read + l.Read
		sum.Compacted = sum.Compacted + l.Compacted
		sum.Written = sum.Written + l.Written
		sum.Tables = sum.Tables + l.Tables
		sum.Resident = sum.Resident + l.Resident
		sum.Owes = sum.Owes || l.Owes
		sum.Horizon = slices.MinFunc([]time.Time{sum.Horizon, l.Horizon}, time.Time.Compare)
	}
	return sum, err
}

// readUsage is this node's. It asks Explain for the horizon, since released versions have no metric of it.
func (c *childProcess) readUsage(ctx context.Context) (resourceUsage, error) {
	db := c.node.(kvNode).db
	m := db.Metrics()
	l := resourceUsage{
		CPU: meter.Self.CPU(), Read: int64(meter.Self.ReadBytes() - m.Transport.BytesIn), Compacted: int64(m.Engine.CompactionReadBytes),
		Written: int64(meter.Self.DeviceWritten()), Tables: int64(m.Engine.TableBytes), Resident: int64(meter.Self.Resident()),
		Owes: m.PendingHints+m.NeedExchange > 0 || m.Engine.DebtBytes > 0, Horizon: time.Now(),
	}
	for i := 0; i < horizonProbes && c.id == nodeID(0); i++ { // one node learns them from all owners
		e, err := db.Explain(ctx, fmt.Sprint("probe", i))
		if err != nil {
			return l, err
		}
		l.Horizon = slices.MinFunc([]time.Time{l.Horizon, e.Horizon}, time.Time.Compare)
	}
	return l, nil
}

package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"
)

// This file contains the "phases" suite. It loads a cluster at half its peak rate and measures latency during
// events that could stall it: a flush, a crash, a restart and a join.

const (
	phaseSteady = "steady"
	phaseFlush  = "flush"
	phaseKill   = "kill"
	phaseReturn = "return"
	phaseJoin   = "join"
	phaseJoined = "joined"

	// phasePollInterval is how often the nodes are polled to detect the end of a phase.
	phasePollInterval = 100 * time.Millisecond
)

func init() {
	suites["phases"] = suite{
		workloads: []workload{
			{name: "all", phases: []string{phaseSteady, phaseFlush, phaseKill, phaseReturn, phaseJoin, phaseJoined},
				systems: []string{"kvstore", "clients"}},
			{name: "outage", phases: []string{phaseSteady, phaseKill, phaseReturn}, systems: []string{"kvstore", "etcd", "nats"}},
			{name: "join", phases: []string{phaseSteady, phaseJoin, phaseJoined}, systems: []string{"kvstore"}},
		},
		warm: time.Second, time: 3 * time.Second, deadline: 500 * time.Millisecond,
		cellTimeout: 5 * time.Minute, measure: (*cluster).measurePhases,
	}
}

// A phaseSpan is the time range of a phase, relative to the start of the load.
type phaseSpan struct {
	name        string
	from, until time.Duration
}

// measurePhases measures the cluster's peak rate and then issues puts at half that rate through all phases. The
// first node (the leader, if there is one) issues no puts, because it is the node that gets killed.
func (c *cluster) measurePhases(ctx context.Context, o options, w workload) (r outcome, err error) {
	if !c.system.ours && (slices.Contains(w.phases, phaseFlush) || slices.Contains(w.phases, phaseJoin)) {
		return r, errors.New("only kvstore has a flush and a join here; choose the workload outage")
	}
	if err := c.fill(w); err != nil {
		return r, err
	}
	brief := o
	brief.time = o.time * 2 / 3
	brief.profiles = ""
	full, err := c.measureSteady(ctx, brief, w)
	if err != nil {
		return r, err
	}
	// The minimum rate ensures that every phase contains calls.
	r.OpsPerSecond = max(full.OpsPerSecond/2, 100)
	callers := c.survivingCallers()
	began := time.Now().Add(startDelay)
	n := len(callers.nodes)
	if _, err := callers.runOnAll(func(i int) command {
		return command{
			Do:      "arrive",
			Callers: evenShare(openLoopCallerFactor*o.callers, i, n),
			Rate:    r.OpsPerSecond / float64(n),
			From:    began,
		}
	}); err != nil {
		return r, err
	}
	if err := sleepUntil(ctx, began.Add(o.warm)); err != nil {
		return r, err
	}
	var spans []phaseSpan
	for _, name := range w.phases {
		if name == phaseFlush {
			// A flush starts only when a memtable is full, so extend the steady phase until then.
			if err := c.awaitAny(ctx, func(a answer) bool { return a.Flushing }); err != nil {
				return r, fmt.Errorf("waiting for a flush: %w", err)
			}
			spans[len(spans)-1].until = time.Since(began) - phasePollInterval
		}
		s := phaseSpan{name: name, from: o.warm}
		if len(spans) > 0 {
			s.from = spans[len(spans)-1].until
		}
		if err := c.runPhase(ctx, o, name); err != nil {
			return r, fmt.Errorf("phase %s: %w", name, err)
		}
		s.until = time.Since(began)
		spans = append(spans, s)
	}
	until := time.Now()
	answers, err := callers.runOnAll(func(int) command { return command{Do: "cease", Until: until} })
	if err != nil {
		return r, err
	}
	var timings []callTiming
	for _, a := range answers {
		timings = append(timings, a.Waits...)
	}
	attributeInFlightToKill(timings, spans)
	r.Figures = phaseFigures(timings, spans)
	r.Series = outageSeries(timings, spans)
	return r, nil
}

// runPhase triggers the event that starts the named phase, and returns when the phase is over.
func (c *cluster) runPhase(ctx context.Context, o options, name string) (err error) {
	began := time.Now()
	switch name {
	case phaseFlush:
		return c.awaitNone(ctx, func(a answer) bool { return a.Flushing })
	case phaseKill:
		c.nodes[0].kill()
		return sleepUntil(ctx, began.Add(2*o.time))
	case phaseReturn:
		back, err := startNode(ctx, c.nodes[0].config)
		if err != nil {
			return err
		}
		c.nodes[0] = back
		if _, err := runCommand(c.nodes[:1], "open"); err != nil {
			return err
		}
		if err := c.awaitNone(ctx, func(a answer) bool { return a.Hints > 0 }); err != nil {
			return err
		}
	case phaseJoin:
		return c.addNode(ctx)
	}
	return sleepUntil(ctx, began.Add(o.time))
}

// addNode starts an additional node and waits until it owns partitions.
func (c *cluster) addNode(ctx context.Context) error {
	addrs, err := freeAddrs(1)
	if err != nil {
		return err
	}
	config := c.nodes[0].config
	config.ID = nodeID(len(config.Seeds))
	config.Listen = addrs[0]
	config.Joins = true
	config.Dir = filepath.Join(filepath.Dir(config.Dir), config.ID)
	p, err := startNode(ctx, config)
	if err != nil {
		return err
	}
	c.nodes = append(c.nodes, p)
	_, err = runCommand([]*process{p}, "joined")
	return err
}

// awaitAny polls the nodes until holds returns true for at least one of them.
func (c *cluster) awaitAny(ctx context.Context, holds func(answer) bool) error {
	return c.await(ctx, func(all []answer) bool { return slices.ContainsFunc(all, holds) })
}

// awaitNone polls the nodes until holds returns false for all of them.
func (c *cluster) awaitNone(ctx context.Context, holds func(answer) bool) error {
	return c.await(ctx, func(all []answer) bool { return !slices.ContainsFunc(all, holds) })
}

func (c *cluster) await(ctx context.Context, done func([]answer) bool) error {
	for {
		answers, err := runCommand(c.nodes, "state")
		if err != nil || done(answers) {
			return err
		}
		if err := sleepUntil(ctx, time.Now().Add(phasePollInterval)); err != nil {
			return err
		}
	}
}

// attributeInFlightToKill moves the puts that were in flight when a node was killed to the start of the kill phase.
func attributeInFlightToKill(timings []callTiming, spans []phaseSpan) {
	for _, s := range spans {
		for i, w := range timings {
			if s.name == phaseKill && w.Due < s.from && w.Due+w.Took > s.from {
				timings[i].Due = s.from
			}
		}
	}
}

// tallyPhase returns the latencies and errors of the puts that were scheduled during s.
func tallyPhase(timings []callTiming, s phaseSpan) (t *tally, longest time.Duration) {
	t = &tally{}
	for _, w := range timings {
		if w.Due >= s.from && w.Due < s.until {
			t.Add(w.Took)
			t.Errors += uint64(w.Failed)
			longest = max(longest, w.Took)
		}
	}
	return t, longest
}

func milliseconds(d time.Duration) float64 { return float64(d.Microseconds()) / 1e3 }

// phaseFigures returns the latency figures of each phase, including its p99 relative to the first, steady phase.
func phaseFigures(timings []callTiming, spans []phaseSpan) (all figures) {
	steady, _ := tallyPhase(timings, spans[0])
	for _, s := range spans {
		t, longest := tallyPhase(timings, s)
		all = append(all,
			figure{s.name, "lasts, s", (s.until - s.from).Seconds()},
			figure{s.name, "p50 ms", milliseconds(t.Quantile(0.5))},
			figure{s.name, "p99 ms", milliseconds(t.Quantile(0.99))},
			figure{s.name, "max ms", milliseconds(longest)},
			figure{s.name, "p99 / steady", float64(t.Quantile(0.99)) / float64(max(steady.Quantile(0.99), 1))},
			figure{s.name, "attempts failed", float64(t.Errors)})
	}
	return all
}

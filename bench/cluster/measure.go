package main

import (
	"context"
	"fmt"
	"os"
	"time"
)

// measure runs all measurements that the journal does not contain yet. A failed measurement is recorded in the
// journal, not returned as an error. All processes and data are removed before measure returns.
func measure(ctx context.Context, o options, groups [][]systemRun, j *journal) error {
	deployed := deployments{}
	defer deployed.clear()
	if !suites[o.suite].sideBySide {
		return measureRounds(ctx, o, groups, j, deployed)
	}
	for i := range groups {
		if err := measureRounds(ctx, o, groups[i:i+1], j, deployed); err != nil {
			return err
		}
	}
	return nil
}

func measureRounds(ctx context.Context, o options, groups [][]systemRun, j *journal, deployed deployments) error {
	for o.round = 1; o.round <= o.rounds; o.round++ {
		for _, turns := range groups {
			for i := range turns {
				// Rotate the order, so that a different system goes first in each round.
				t := turns[(i+o.round-1)%len(turns)]
				if err := t.runWorkloads(ctx, o, j, deployed); err != nil {
					return err
				}
				if !suites[o.suite].sideBySide {
					deployed.clear()
				}
			}
		}
	}
	return nil
}

func (t systemRun) cell(o options, w workload) cell {
	return cell{Setting: o.describeSettings(), Round: o.round, Workload: w.name, System: t.system}
}

// runWorkloads runs the workloads that have no successful result in the journal. After a failure, the next workload
// gets a new cluster.
func (t systemRun) runWorkloads(ctx context.Context, o options, j *journal, deployed deployments) error {
	for _, w := range t.workloads {
		r := result{cell: t.cell(o, w), Suite: o.suite}
		if j.hasSucceeded(r.cell) {
			continue
		}
		s, err := deployed.getOrCreate(ctx, o, t.system)
		if err != nil {
			return err
		}
		began := time.Now()
		limit := o.warm + 8*o.time + o.cellTimeout
		timer := time.AfterFunc(limit, s.cancel)
		r.outcome, err = s.run(o, t, w)
		if !timer.Stop() {
			err = fmt.Errorf("not done after %v: %v", limit, err)
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err != nil {
			r.outcome = outcome{}
			r.Failure = err.Error()
			deployed.remove(t.system)
		}
		fmt.Fprintf(os.Stderr, "round %d %-20s %-14s %9.0f ops/s (%.1f s) %s\n", r.Round, r.Workload,
			r.System, r.OpsPerSecond, time.Since(began).Seconds(), r.Failure)
		if err := j.add(r); err != nil {
			return err
		}
	}
	return nil
}

// A deployment holds the data directory and cluster of one system. The first workload starts the cluster.
type deployment struct {
	cluster cluster
	dir     string
	ctx     context.Context
	// cancel kills the processes, which unblocks everything that waits for them.
	cancel context.CancelFunc
}

// deployments maps system names to their current deployments.
type deployments map[string]*deployment

// getOrCreate returns the system's deployment, creating it if necessary.
func (ss deployments) getOrCreate(ctx context.Context, o options, system string) (*deployment, error) {
	if ss[system] == nil {
		dir, err := os.MkdirTemp(o.dir, "kvstore-bench-")
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithCancel(ctx)
		ss[system] = &deployment{dir: dir, ctx: ctx, cancel: cancel}
	}
	return ss[system], nil
}

func (ss deployments) remove(system string) {
	s := ss[system]
	s.cancel()
	s.cluster.kill()
	_ = os.RemoveAll(s.dir) // Leftover files do not affect the results.
	delete(ss, system)
}

func (ss deployments) clear() {
	for system := range ss {
		ss.remove(system)
	}
}

func (s *deployment) run(o options, t systemRun, w workload) (outcome, error) {
	if t.command != "" {
		return runProgram(s.ctx, t.command, s.dir)
	}
	c := &s.cluster
	if c.nodes == nil {
		if err := c.start(s.ctx, o, t.system, w, s.dir); err != nil {
			return outcome{}, fmt.Errorf("starting: %w", err)
		}
	}
	if w.Gets > 0 {
		if err := c.fill(w); err != nil {
			return outcome{}, fmt.Errorf("filling: %w", err)
		}
	}
	return suites[o.suite].measure(c, s.ctx, o, w)
}

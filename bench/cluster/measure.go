package main

import (
	"context"
	"fmt"
	"os"
	"time"
)

// measure runs the cells of all rounds that the journal does not have yet. A cell that fails is
// recorded as that, and is no error here. Neither processes nor data are left behind.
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
				t := turns[(i+o.round-1)%len(turns)] // another one is first in each round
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

// runWorkloads runs the workloads that the journal lacks. After one has failed, the next gets a new cluster.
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
			r.outcome, r.Failure = outcome{}, err.Error()
			deployed.remove(t.system)
		}
		fmt.Fprintf(os.Stderr, "round %d %-20s %-14s %9.0f ops/s (%.1f s) %s\n", r.Round, r.Workload, r.System, r.OpsPerSecond, time.Since(began).Seconds(), r.Failure)
		if err := j.add(r); err != nil {
			return err
		}
	}
	return nil
}

// A deployment is the directory of one system, and its cluster once a workload has started that.
type deployment struct {
	cluster cluster
	dir     string
	ctx     context.Context
	cancel  context.CancelFunc // kills the processes, which ends every wait for them
}

// deployments are those that exist at one time, by the name of the system.
type deployments map[string]*deployment

// getOrCreate gives the stage of a system, and makes it if there is none.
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
	_ = os.RemoveAll(s.dir) // What is left harms no figure.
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
	if w.measure != nil {
		return w.measure(c, s.ctx, o, w)
	}
	return suites[o.suite].measure(c, s.ctx, o, w)
}

package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// An overloadStep is a time in which puts are offered at a multiple of the capacity.
type overloadStep struct {
	name   string
	factor float64
}

// overloadSteps follow each other without a pause. The last shows whether the cluster recovers.
var overloadSteps = []overloadStep{{"0.5x", 0.5}, {"1x", 1}, {"2x", 2}, {"3x", 3}, {"5x", 5}, {"0.5x again", 0.5}}

const (
	offeredFigure = "offered / capacity"
	servedFigure  = "served / capacity"
)

func init() {
	suites["overload"] = suite{
		workloads: []workload{{name: "overload"}}, systems: []string{"kvstore", "etcd"},
		warm: 5 * time.Second, time: 7 * time.Second, deadline: time.Second, measure: (*cluster).measureOverload,
	}
}

// measureOverload measures the capacity with a closed loop, and then offers multiples of it.
func (c *cluster) measureOverload(ctx context.Context, o options, w workload) (outcome, error) {
	r, err := c.measureSteady(ctx, o, w)
	if err != nil {
		return r, err
	}
	capacity := r.OpsPerSecond
	commandOf := c.distributeCallers(o, command{Do: "offer", From: time.Now().Add(startDelay), Time: o.time}, w.name)
	answers, err := c.runOnAll(func(i int) command {
		cmd := commandOf(i)
		cmd.Rate = capacity * float64(cmd.Callers) / float64(o.callers)
		return cmd
	})
	if err != nil {
		return r, err
	}
	for i, step := range overloadSteps {
		var sum stepTally
		for _, a := range answers {
			sum.Offered += a.Steps[i].Offered
			sum.Attempts.merge(&a.Steps[i].Attempts)
		}
		r.Figures = append(r.Figures,
			figure{step.name, offeredFigure, float64(sum.Offered) / float64(r.Ops)},
			figure{step.name, servedFigure, float64(sum.Attempts.Count()) / float64(r.Ops)},
			figure{step.name, "p99 ms", milliseconds(sum.Attempts.Quantile(0.99))},
			figure{step.name, "failed attempts", float64(sum.Attempts.Errors)})
		r.Errors += sum.Attempts.Errors
		r.AnError = cmp.Or(r.AnError, sum.Attempts.AnError)
		for _, problem := range answers[0].Steps[i].Problems {
			fmt.Fprintf(os.Stderr, "at %s: %s\n", step.name, problem)
		}
	}
	return r, nil
}

// drawOverloadChart returns an SVG chart of the served against the offered puts, with the medians of each system's rounds.
func drawOverloadChart(results []result) string {
	rising := overloadSteps[:len(overloadSteps)-1]
	p := meter.Plot{Title: "Served against offered puts, as multiples of each system's capacity", XName: "offered", YName: "served"}
	for i, rs := range meter.GroupBy(results, func(r result) string { return r.System }) {
		var all figures
		var capacities []float64
		for _, r := range rs {
			if r.Failure == "" {
				all = append(all, r.Figures...)
				capacities = append(capacities, r.OpsPerSecond)
			}
		}
		if all == nil {
			continue
		}
		curve := meter.Curve{Name: fmt.Sprintf("%s, %.0f puts/s", rs[0].System, meter.Median(capacities)), Colour: meter.Colour(i)}
		for _, step := range rising {
			curve.Points = append(curve.Points, meter.Point{
				X: meter.Median(all.values(step.name, offeredFigure)),
				Y: meter.Median(all.values(step.name, servedFigure)),
			})
		}
		p.Curves = append(p.Curves, curve)
	}
	return string(p.SVG())
}

package main

import (
	"context"
	"fmt"
	"slices"
)

// A trafficReport is the result of one run of a scenario. Less is better for each figure.
type trafficReport struct {
	Scenario   string
	FirstError string
	Figures    map[string]float64
}

// A tolerance says by how much a figure may grow: by a factor, and then by an amount that covers small figures.
type tolerance struct {
	figure string
	factor float64
	amount float64
	// isCost marks a figure that may grow if more calls succeed, since a call that fails is often quick and cheap.
	isCost bool
}

var tolerances = []tolerance{
	{figure: "failures", factor: 1.1},
	{figure: "failures of patient callers", factor: 1.1},
	{figure: "median ms", factor: 1.3, amount: 2, isCost: true},
	{figure: "mean ms", factor: 1.3, amount: 5, isCost: true},
	{figure: "p99 ms", factor: 1.5, amount: 200, isCost: true}, // A healthy disk stalls for 150 ms now and then.
	{figure: "messages", factor: 1.3, amount: 100, isCost: true},
	{figure: "disk operations", factor: 1.3, amount: 100, isCost: true},
	{figure: "bytes read", factor: 1.3, amount: 1 << 20, isCost: true},
	{figure: "bytes written", factor: 1.3, amount: 100 << 10, isCost: true},
	{figure: "allocated bytes", factor: 1.3, amount: 8 << 20, isCost: true},
	{figure: "peak disk bytes", factor: 1.5, amount: 8 << 20, isCost: true}, // The log is preallocated in large steps.
}

func (t tolerance) isExceeded(was, now float64) bool { return now > was*t.factor+t.amount }

// Any change of the code changes the timing of a run, and with it the figures. So a scenario that looks worse is repeated
// with other timings. A figure is a regression if it is worse in all of these runs but maxGoodRuns.
const (
	maxRuns     = 11
	maxGoodRuns = 2
)

// runs has the reports of one version, with one entry for each timing.
type runs []trafficReport

func (r runs) median(figure string) float64 {
	var values []float64
	for _, report := range r {
		values = append(values, report.Figures[figure])
	}
	slices.Sort(values)
	return values[len(values)/2]
}

func compareTraffic(ctx context.Context, before, after simulator, seed uint64) ([]difference, error) {
	var was, now runs
	suspects := slices.Clone(tolerances)
	for timing := 0; timing < maxRuns && len(suspects) > 0; timing++ {
		var oldReport, newReport trafficReport
		if err := before(ctx, "TestObserveTraffic", seed, timing, &oldReport); err != nil {
			return nil, err
		}
		if err := after(ctx, "TestObserveTraffic", seed, timing, &newReport); err != nil {
			return failedSimulation(err), nil
		}
		was = append(was, oldReport)
		now = append(now, newReport)
		suspects = slices.DeleteFunc(suspects, func(t tolerance) bool { return !t.isSuspect(was, now) })
	}
	var differences []difference
	for _, t := range suspects {
		differences = append(differences, t.describe(was, now))
	}
	return differences, nil
}

// isSuspect reports whether the figure may still prove to be a regression. To keep the comparison short, it gives up
// as soon as most runs were good.
func (t tolerance) isSuspect(was, now runs) bool {
	good := 0
	for i := range was {
		if !t.isWorse(was[i].Figures, now[i].Figures) {
			good++
		}
	}
	return good <= min(maxGoodRuns, len(was)/2)
}

// minRescuedCalls is how many more calls must succeed to justify a higher cost.
const minRescuedCalls = 5

func (t tolerance) isWorse(was, now map[string]float64) bool {
	if t.isCost && was["failures"]-now["failures"] >= minRescuedCalls {
		return false
	}
	return t.isExceeded(was[t.figure], now[t.figure])
}

func (t tolerance) describe(was, now runs) difference {
	d := difference{title: t.figure + " in " + now[0].Scenario, was: was.median(t.figure), now: now.median(t.figure)}
	d.details = append(d.details, fmt.Sprintf("was %.0f, now %.0f (medians of %d runs)", d.was, d.now, len(was)))
	if !t.isCost && now[0].FirstError != "" {
		d.details = append(d.details, "first error: "+now[0].FirstError)
	}
	return d
}

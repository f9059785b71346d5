package main

import (
	"context"
	"time"
)

func init() {
	gets := mix{Gets: 100}
	suites["light"] = suite{
		// The heaviest workload comes last, so that the work that it leaves behind delays no other.
		workloads: []workload{
			{name: "get-200", mix: gets, rate: 200},
			{name: "get-1000", mix: gets, rate: 1000, reusesCluster: true},
			{name: "get-5000", mix: gets, rate: 5000, reusesCluster: true},
			{name: "put-200", rate: 200, reusesCluster: true},
			{name: "put-1000", rate: 1000, reusesCluster: true},
			{name: "put-5000", rate: 5000, reusesCluster: true},
		},
		systems: []string{"kvstore", "dragonboat", "etcd"},
		warm:    time.Second, deadline: 5 * time.Second, measure: (*cluster).measureLightLoad,
	}
}

// measureLightLoad warms up and then measures, both at the workload's fixed rate.
func (c *cluster) measureLightLoad(_ context.Context, o options, w workload) (outcome, error) {
	if _, err := c.runAtRate(o, w, o.warm); err != nil {
		return outcome{}, err
	}
	answers, err := c.runAtRate(o, w, o.time)
	r := summarize(o.time, answers)
	if err == nil && r.Ops == 0 {
		err = r.noSuccessError()
	}
	return r, err
}

// runAtRate runs a workload for the duration d. Each process makes its callers' share of the calls.
func (c *cluster) runAtRate(o options, w workload, d time.Duration) ([]answer, error) {
	from := time.Now().Add(startDelay)
	commandOf := c.distributeCallers(o, command{Do: "run", Mix: w.mix, From: from, Until: from.Add(d)}, w.name)
	return c.runOnAll(func(i int) command {
		cmd := commandOf(i)
		cmd.Rate = w.rate * float64(cmd.Callers) / float64(o.callers)
		return cmd
	})
}

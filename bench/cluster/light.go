package main

import (
	"context"
	"time"
)

func init() {
	suites["light"] = suite{
		workloads: []workload{{name: "put-tenth", load: 0.1}, {name: "get-tenth", mix: mix{Gets: 100}, load: 0.1, reusesCluster: true}},
		systems:   []string{"kvstore"},
		warm:      time.Second, deadline: 5 * time.Second, measure: (*cluster).measureLightLoad,
	}
}

// measureLightLoad finds the peak rate and then measures at the workload's fraction of that rate. Latency is
// measured from a call's scheduled time, so it includes the delay of the caller's timer.
func (c *cluster) measureLightLoad(ctx context.Context, o options, w workload) (outcome, error) {
	peak, err := c.measureSteady(ctx, o, w)
	if err != nil {
		return peak, err
	}
	from := time.Now().Add(startDelay)
	commandOf := c.distributeCallers(o, command{Do: "run", Mix: w.mix, From: from, Until: from.Add(o.time)}, w.name)
	answers, err := c.runOnAll(func(i int) command {
		cmd := commandOf(i)
		cmd.Rate = w.load * peak.OpsPerSecond * float64(cmd.Callers) / float64(o.callers)
		return cmd
	})
	r := summarize(o.time, answers)
	if err == nil && r.Ops == 0 {
		err = r.noSuccessError()
	}
	return r, err
}

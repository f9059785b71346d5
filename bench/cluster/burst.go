package main

import (
	"cmp"
	"context"
	"fmt"
	"time"
)

// burst runs a workload, then puts at One for a second, then the workload again, second by second.
func (c *cluster) burst(_ context.Context, o options, w workload) (r outcome, err error) {
	second := min(time.Second, o.time)
	from := time.Now().Add(lead + o.warm)
	var phases []command
	add := func(m mix, d time.Duration) {
		phases = append(phases, command{Do: "run", Mix: m, From: from, Until: from.Add(d)})
		from = from.Add(d)
	}
	add(w.mix, o.time)
	add(mix{Level: one}, second)
	for range o.time / second {
		add(w.mix, second)
	}
	// The nodes have the next phase before one ends, so that they never rest.
	send := func(i int) error {
		o := o
		if i != 2 { // one profile covers all that follows the burst
			o.profiles = ""
		}
		phases[i].More = i+1 < len(phases)
		return c.send(c.spread(o, phases[i], w.name))
	}
	if err := send(0); err != nil {
		return r, err
	}
	for i, phase := range phases {
		if i+1 < len(phases) {
			if err := send(i + 1); err != nil {
				return r, err
			}
		}
		answers, err := c.collect()
		if err != nil {
			return r, err
		}
		switch got := summarize(phase.Until.Sub(phase.From), answers); i {
		case 0:
			if r = got; r.Ops == 0 {
				return r, r.nothingDone()
			}
		case 1:
			r.note("burst, puts/s", got.OpsPerSecond)
			r.note("failed in it", float64(got.Errors))
		default:
			r.note(fmt.Sprintf("second %d / before", i-1), got.OpsPerSecond/r.OpsPerSecond)
			r.Errors, r.AnError = r.Errors+got.Errors, cmp.Or(r.AnError, got.AnError)
		}
	}
	return r, nil
}

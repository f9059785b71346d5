package main

import (
	"context"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// heldLaps is how many equal parts a held load has. By default each lasts three seconds.
const heldLaps = 60

func init() {
	suites["held"] = suite{
		workloads: []workload{syncedPuts}, systems: []string{"kvstore"},
		warm: time.Second, time: 3 * time.Minute, deadline: 5 * time.Second, measure: (*cluster).measureSustainedRate,
	}
}

// measureSustainedRate compares the rate of a long load with that of its first lap. The nodes get all their commands
// beforehand, so that they have no rest between laps.
func (c *cluster) measureSustainedRate(_ context.Context, o options, w workload) (outcome, error) {
	from := time.Now().Add(startDelay + o.warm)
	lap := o.time / heldLaps
	o.profiles = ""
	for range heldLaps {
		if err := c.send(c.distributeCallers(o, command{Do: "run", Mix: w.mix, From: from, Until: from.Add(lap)}, w.name)); err != nil {
			return outcome{}, err
		}
		from = from.Add(lap)
	}
	var all []answer
	var rates []float64
	for range heldLaps {
		answers, err := c.collectAnswers()
		if err != nil {
			return outcome{}, err
		}
		all = append(all, answers...)
		rates = append(rates, summarize(lap, answers).OpsPerSecond)
	}
	r := summarize(o.time, all)
	first := rates[0]
	if first == 0 {
		return r, r.noSuccessError()
	}
	r.addFigure("held / first lap", r.OpsPerSecond/first)
	r.addFigure("slowest lap / first", meter.SpreadOf(rates).Low/first)
	r.addFigure("p99 ms", r.P99/1e3)
	r.OpsPerSecond = first
	r.Peak = 0 // The table shows the rate before. The peak would be a sum over all laps.
	return r, nil
}

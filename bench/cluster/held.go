package main

import (
	"context"
	"time"

	"example.com/kvstore/bench/internal/meter"
)

// heldLaps is the number of equal intervals (laps) into which the "held" suite divides its load. By default, a lap
// lasts three seconds.
const heldLaps = 60

func init() {
	suites["held"] = suite{
		workloads: []workload{syncedPuts}, systems: []string{"kvstore"},
		warm: time.Second, time: 3 * time.Minute, deadline: 5 * time.Second, measure: (*cluster).measureSustainedRate,
	}
}

// measureSustainedRate compares the throughput of a long load with the throughput of its first lap. All commands
// are sent in advance, so that the nodes do not pause between laps.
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
	// The table shows this rate in the column "ops/s before".
	r.OpsPerSecond = first
	// Omit the peak memory, which summarize has added up over all laps.
	r.Peak = 0
	return r, nil
}

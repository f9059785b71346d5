package kvtest

import (
	"runtime"
	"runtime/metrics"
	"time"

	"example.com/kvstore/internal/base/run"
)

// startWatchdog starts a goroutine that exits the process if the simulation stalls before stop is called. It runs
// outside the synctest bubble, in real time. A simulation stalls if a goroutine loops forever, or blocks in a way
// that keeps virtual time from advancing.
func (c *Cluster) startWatchdog(testName string) (stop func()) {
	done := make(chan struct{})
	gone := make(chan struct{})
	go func() {
		defer close(gone)
		interval := c.o.Stall / 10
		timer := time.NewTicker(interval)
		defer timer.Stop()
		var seen uint64
		var stalled time.Duration
		cpuBefore, _ := run.CPUTime()
		for stalled < c.o.Stall {
			select {
			case <-done:
				return
			case <-timer.C:
			}
			events := c.trace.events.Load()
			cpu, cpuKnown := run.CPUTime()
			switch {
			case events != seen:
				stalled = 0
			case cpuKnown && otherGoroutinesRunnable():
				// Count only CPU time, because on a busy machine the simulation may just be waiting for a core.
				stalled += min(cpu-cpuBefore, interval)
			default:
				stalled += interval
			}
			seen = events
			cpuBefore = cpu
		}
		stacks := make([]byte, 16<<20)
		stacks = stacks[:runtime.Stack(stacks, true)]
		// Exit the process. With t.Fatal the test would hang, waiting for the stuck goroutines of the simulation.
		reportStallAndExit(testName, c.Seed, c.o.Stall, stacks)
	}()
	return func() { close(done); <-gone }
}

// otherGoroutinesRunnable reports whether any goroutine except the caller is running or runnable.
func otherGoroutinesRunnable() bool {
	counts := []metrics.Sample{{Name: "/sched/goroutines/running:goroutines"}, {Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(counts)
	return counts[0].Value.Uint64()+counts[1].Value.Uint64() > 1
}

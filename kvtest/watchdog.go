package kvtest

import (
	"runtime"
	"runtime/metrics"
	"time"

	"example.com/kvstore/internal/base/run"
)

// startWatchdog guards the run until the function it returns is called. It lives outside
// the bubble, where time is real. A bubble without an event is stuck: somebody waits,
// in a way that stops virtual time, for what only virtual time can bring, or runs in
// circles.
func (c *Cluster) startWatchdog(name string) (stop func()) {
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
			case cpuKnown && otherGoroutinesRunnable(): // On a busy machine a long step is not stuck, but waits for a core.
				stalled += min(cpu-cpuBefore, interval)
			default:
				stalled += interval
			}
			seen = events
			cpuBefore = cpu
		}
		stacks := make([]byte, 16<<20)
		stacks = stacks[:runtime.Stack(stacks, true)]
		exitStalled(name, c.Seed, c.o.Stall, stacks) // After t.Fatal the bubble would never end.
	}()
	return func() { close(done); <-gone }
}

// otherGoroutinesRunnable reports whether any goroutine but the caller runs, or waits for a thread.
func otherGoroutinesRunnable() bool {
	counts := []metrics.Sample{{Name: "/sched/goroutines/running:goroutines"}, {Name: "/sched/goroutines/runnable:goroutines"}}
	metrics.Read(counts)
	return counts[0].Value.Uint64()+counts[1].Value.Uint64() > 1
}

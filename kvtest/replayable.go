//go:build replayable

package kvtest

import (
	"os"
	"runtime"
	"runtime/debug"
)

// testCommand returns the command that built this test, with the setting that decides the order of its goroutines.
func testCommand() string {
	if order := os.Getenv("GOROUTINE_ORDER"); order != "" {
		return "GOROUTINE_ORDER=" + order + " tools/replayable.sh"
	}
	return "tools/replayable.sh"
}

// gcMemoryLimit is the memory use at which garbage collection runs even though pauseGC has disabled it. A
// simulation that reaches this limit may not be reproducible.
const gcMemoryLimit = 4 << 30

// pauseGC disables garbage collection until release is called, so that it cannot preempt goroutines. It also
// empties all sync.Pools, so that every run starts from the same state.
func pauseGC() (release func()) {
	percent := debug.SetGCPercent(-1)
	limit := debug.SetMemoryLimit(gcMemoryLimit)
	runtime.GC()
	runtime.GC() // It takes two collections to empty a sync.Pool.
	return func() {
		debug.SetGCPercent(percent)
		debug.SetMemoryLimit(limit)
	}
}

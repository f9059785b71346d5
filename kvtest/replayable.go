//go:build replayable

package kvtest

import (
	"runtime"
	"runtime/debug"
)

// testCommand returns the command that built this test.
func testCommand() string { return "tools/replayable.sh" }

// gcMemoryLimit is the memory use at which garbage collection runs despite pauseGC. Such a run may not be
// reproducible.
const gcMemoryLimit = 4 << 30

// pauseGC disables garbage collection until release is called, so that it cannot preempt goroutines. It also
// empties all sync.Pools, so that every run starts from the same state.
func pauseGC() (release func()) {
	percent := debug.SetGCPercent(-1)
	limit := debug.SetMemoryLimit(gcMemoryLimit)
	runtime.GC()
	runtime.GC() // A pool keeps its items through one collection.
	return func() {
		debug.SetGCPercent(percent)
		debug.SetMemoryLimit(limit)
	}
}

//go:build replayable

package kvtest

import (
	"runtime"
	"runtime/debug"
)

// testCommand is what has built this test.
func testCommand() string { return "tools/replayable.sh" }

// gcMemoryLimit is the memory at which a run has its garbage collected after all, at the cost of its replay.
const gcMemoryLimit = 4 << 30

// pauseGC keeps the garbage collector from preempting goroutines until the function it returns is
// called. Every run begins with empty pools.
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

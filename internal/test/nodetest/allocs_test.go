//go:build system || invariants

package nodetest

import (
	"bytes"
	"os"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const modulePrefix = "example.com/kvstore/"

// backgroundWork names the packages and functions that timers drive. Their allocations grow with the time that a test
// takes, not with its calls. Package hints is not among them, since a hint is part of its put.
var backgroundWork = []string{
	"internal/repair.",
	"gossip.",
	"example.com/kvstore.(*DB).logConditions",
	"internal/inspect/limits.",
	"internal/cluster.(*membership).",
	"internal/cluster.(*clockMonitor).",
	"internal/coord.(*Coordinator).runWatchdog",
	"lsm.(*Tree).flushLoop",
	"lsm.(*Tree).compactLoop",
	"lsm.(*Tree).samplingLoop",
	// The report of slow calls depends on time too. On a slow machine, many calls count as slow.
	"example.com/kvstore.(*stopwatch).logSlowOrFailedCall",
}

// An allocCounter counts the allocations of all goroutines, except those that the heap profile attributes to
// backgroundWork. The profile cannot supply the total too, because it misses some allocations below 16 bytes.
type allocCounter struct {
	savedRate  int
	background int64 // the count in the profile so far
}

// newAllocCounter takes control of the heap profile until close.
func newAllocCounter() *allocCounter {
	c := &allocCounter{savedRate: runtime.MemProfileRate}
	runtime.MemProfileRate = 0
	c.background = backgroundAllocs()
	return c
}

func (c *allocCounter) close() { runtime.MemProfileRate = c.savedRate }

// countAllAllocs returns the number of allocations while f runs, including those of background work.
func countAllAllocs(f func()) int64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int64(after.Mallocs - before.Mallocs)
}

// count returns the number of allocations while f runs, excluding those of background work.
func (c *allocCounter) count(f func()) int64 {
	total := countAllAllocs(func() {
		runtime.MemProfileRate = 1
		f()
		runtime.MemProfileRate = 0
	})
	background := backgroundAllocs() - c.background
	c.background += background
	return total - background
}

// backgroundAllocs returns the number of allocations in the heap profile that have backgroundWork on their stack.
func backgroundAllocs() (allocs int64) {
	runtime.GC() // The profile ends at the last collection.
	var records []runtime.MemProfileRecord
	n, ok := runtime.MemProfile(nil, true)
	for !ok {
		records = make([]runtime.MemProfileRecord, n)
		n, ok = runtime.MemProfile(records, true)
	}
	for _, r := range records[:n] {
		if isBackground(r.Stack()) {
			allocs += r.AllocObjects
		}
	}
	return allocs
}

func isBackground(stack []uintptr) bool {
	frames := runtime.CallersFrames(stack)
	for {
		frame, more := frames.Next()
		function := strings.TrimPrefix(frame.Function, modulePrefix)
		for _, name := range backgroundWork {
			if strings.HasPrefix(function, name) {
				return true
			}
		}
		if !more {
			return false
		}
	}
}

// A name in backgroundWork that is out of date would otherwise show only on a slow machine.
func TestBackgroundWorkNamesExist(t *testing.T) {
	path, err := os.Executable()
	require.NoError(t, err)
	program, err := os.ReadFile(path)
	require.NoError(t, err)
	for _, name := range backgroundWork {
		if !strings.HasPrefix(name, strings.TrimSuffix(modulePrefix, "/")) {
			name = modulePrefix + name
		}
		require.True(t, bytes.Contains(program, []byte(name)), "no function is named %s", name)
	}
}

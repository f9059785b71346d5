//go:build !replayable

package kvtest

import "runtime/debug"

// testCommand returns the command that built this test, as far as the build information shows.
func testCommand() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, s := range info.Settings {
			if s.Key == "-tags" {
				return "go test -tags=" + s.Value
			}
		}
	}
	return "go test"
}

// pauseGC does nothing without the "replayable" build tag. Pausing garbage collection would not make runs
// reproducible, because the standard runtime also preempts goroutines for other reasons.
func pauseGC() (release func()) { return func() {} }

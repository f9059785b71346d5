//go:build !replayable

package kvtest

import "runtime/debug"

// testCommand is what has built this test, as far as the binary tells.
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

// pauseGC does nothing, since the usual runtime preempts goroutines in any case.
func pauseGC() (release func()) { return func() {} }

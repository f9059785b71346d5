//go:build !unix && !windows

package run

import "time"

// CPUTime returns false, because the process's CPU time is not available on this platform.
func CPUTime() (used time.Duration, known bool) { return 0, false }

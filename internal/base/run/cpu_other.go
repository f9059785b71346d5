//go:build !unix && !windows

package run

import "time"

// CPUTime is not known here.
func CPUTime() (used time.Duration, known bool) { return 0, false }

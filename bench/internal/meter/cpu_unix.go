//go:build unix && !linux

package meter

import (
	"syscall"
	"time"
)

// CPU returns the user plus system time of Self, and 0 for any other process.
func (p Process) CPU() time.Duration {
	var u syscall.Rusage
	if p == Self {
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

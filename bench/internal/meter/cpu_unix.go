//go:build unix && !linux

package meter

import (
	"syscall"
	"time"
)

// CPU gives the user and system time.
func (p Process) CPU() time.Duration {
	var u syscall.Rusage
	if p == Self {
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

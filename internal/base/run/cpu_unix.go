//go:build unix

package run

import (
	"syscall"
	"time"
)

// CPUTime is what the process has used so far, in the kernel too.
func CPUTime() (used time.Duration, known bool) {
	var u syscall.Rusage
	err := syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()), err == nil
}

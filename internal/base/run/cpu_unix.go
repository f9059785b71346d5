//go:build unix

package run

import (
	"syscall"
	"time"
)

// CPUTime returns the user and system CPU time that the process has used.
func CPUTime() (used time.Duration, known bool) {
	var u syscall.Rusage
	err := syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()), err == nil
}

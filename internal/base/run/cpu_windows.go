package run

import (
	"syscall"
	"time"
)

// CPUTime returns the user and system CPU time that the process has used.
func CPUTime() (used time.Duration, known bool) {
	var created, exited, kernel, user syscall.Filetime
	process, err := syscall.GetCurrentProcess()
	if err == nil {
		err = syscall.GetProcessTimes(process, &created, &exited, &kernel, &user)
	}
	for _, t := range []syscall.Filetime{kernel, user} {
		used += (time.Duration(t.HighDateTime)<<32 | time.Duration(t.LowDateTime)) * 100
	}
	return used, err == nil
}

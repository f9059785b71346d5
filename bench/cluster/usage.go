package main

import (
	"fmt"
	"os"
	"runtime/pprof"
	"strings"
)

// profile ends a CPU profile, and begins one if it is given a file.
func profile(name string) error {
	if pprof.StopCPUProfile(); name == "" {
		return nil
	}
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	return pprof.StartCPUProfile(f)
}

// memory gives a size from a process's status, or 0 on other systems than Linux.
func memory(pid int, field string) (bytes int64) {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), field)
	_, _ = fmt.Sscan(rest, &bytes)
	return bytes << 10
}

// resetPeak lets a process's VmHWM begin anew, on Linux.
func resetPeak(pid int) { _ = os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0) }

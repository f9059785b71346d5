//go:build unix && !linux

package main

import "os"

func executablePath() (string, error) { return os.Executable() }

// runningPIDs always returns ok == false, because a job's processes can be listed only on Linux.
func (jobProcesses) runningPIDs() (pids []int, ok bool) { return nil, false }

//go:build unix && !linux

package main

import "os"

func executablePath() (string, error) { return os.Executable() }

// runningPIDs cannot list the processes of a job here.
func (jobProcesses) runningPIDs() (pids []int, ok bool) { return nil, false }

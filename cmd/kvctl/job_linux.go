package main

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// executablePath names this program even if its file was replaced during a long wait for a lock.
func executablePath() (string, error) {
	const running = "/proc/self/exe"
	_, err := os.Stat(running)
	return running, err
}

// runningPIDs lists the processes of a job that still run. It is not ok if they cannot be listed.
func (p jobProcesses) runningPIDs() (pids []int, ok bool) {
	self, _ := os.Readlink("/proc/self")
	entries, err := os.ReadDir("/proc")
	if err != nil || self != strconv.Itoa(os.Getpid()) { // The numbers may be those of another namespace.
		return nil, false
	}
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err == nil && runsInGroup(pid, p.Group) && (p.hasOwnGroup() || pid == p.Command || hasEnvVariable(pid, p.Variable)) {
			pids = append(pids, pid)
		}
	}
	return pids, true
}

// runsInGroup is false for a zombie, which stays in its group for good in a container without an init.
func runsInGroup(pid, group int) bool {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)) // It fails if the process has ended.
	// These are the places in proc(5), counted from the end of the name, which may have blanks.
	const state, pgrp, threads = 0, 2, 17
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	return len(fields) > threads && fields[pgrp] == strconv.Itoa(group) && (fields[state] != "Z" || fields[threads] != "1")
}

func hasEnvVariable(pid int, variable string) bool {
	environment, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid)) // It fails for another user's process.
	return slices.Contains(strings.Split(string(environment), "\x00"), variable)
}

package main

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
)

// executablePath returns a path to the running binary that works even if its file was replaced during a long wait
// for a lock.
func executablePath() (string, error) {
	const running = "/proc/self/exe"
	_, err := os.Stat(running)
	return running, err
}

// runningPIDs returns the job's processes that are still running. ok is false if they cannot be listed.
func (p jobProcesses) runningPIDs() (pids []int, ok bool) {
	self, _ := os.Readlink("/proc/self")
	entries, err := os.ReadDir("/proc")
	if err != nil || self != strconv.Itoa(os.Getpid()) {
		// /proc is unreadable, or belongs to a different PID namespace.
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

// runsInGroup reports whether pid is a live process in the process group. It ignores zombies, which are never
// reaped in a container without an init process.
func runsInGroup(pid, group int) bool {
	// The read fails if the process has exited, which yields no fields.
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	// These are field indexes in /proc/PID/stat, counted from the end of the command name, which may contain
	// spaces.
	const state, pgrp, threads = 0, 2, 17
	fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
	return len(fields) > threads && fields[pgrp] == strconv.Itoa(group) && (fields[state] != "Z" || fields[threads] != "1")
}

func hasEnvVariable(pid int, variable string) bool {
	// The read fails for another user's process, which then does not match.
	environment, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid))
	return slices.Contains(strings.Split(string(environment), "\x00"), variable)
}

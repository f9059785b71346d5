//go:build !windows

package main

import (
	"bytes"
	"fmt"
	"os"
	"syscall"
)

// alive reports whether the process with this id is running. A zombie does not count. Orphans can remain zombies in
// a container, where nothing may reap them.
func alive(pid int) bool {
	p, err := os.FindProcess(pid)
	if err != nil || p.Signal(syscall.Signal(0)) != nil {
		return false
	}
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid)) // pid (name) state …
	_, state, found := bytes.Cut(stat, []byte(") "))
	return err != nil || !found || state[0] != 'Z'
}

package main

import (
	"os/exec"
	"syscall"
)

// dieWithParent has the kernel kill a process when this one ends, even if it is frozen.
func dieWithParent(cmd *exec.Cmd) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
}

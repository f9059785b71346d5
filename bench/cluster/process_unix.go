//go:build unix

package main

import (
	"os/exec"
	"syscall"
)

// setProcessGroup makes cmd run in its own process group, and makes cmd.Cancel kill the whole group.
func setProcessGroup(cmd *exec.Cmd) {
	dieWithParent(cmd)
	cmd.SysProcAttr.Setpgid = true
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}

// freeze sends SIGSTOP to the process group of a command that was prepared with setProcessGroup.
func freeze(cmd *exec.Cmd) error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGSTOP) }

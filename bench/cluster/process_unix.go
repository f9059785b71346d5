//go:build unix

package main

import (
	"os/exec"
	"syscall"
)

// setProcessGroup gives a command a process group, all of which its Cancel kills.
func setProcessGroup(cmd *exec.Cmd) {
	dieWithParent(cmd)
	cmd.SysProcAttr.Setpgid = true
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
}

// freeze stops the processes of a confined command.
func freeze(cmd *exec.Cmd) error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGSTOP) }

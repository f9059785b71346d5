//go:build !linux

package main

import (
	"os/exec"
	"syscall"
)

// dieWithParent only initializes SysProcAttr, because the parent-death signal is used only on Linux. A node still
// exits when its input is closed.
func dieWithParent(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{} }

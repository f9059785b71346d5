//go:build !linux

package main

import (
	"os/exec"
	"syscall"
)

// dieWithParent has no help from the kernel here. A node still ends when its input does.
func dieWithParent(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{} }

package rig

import "syscall"

// childAttributes puts a child in its own process group. If the parent dies while the child is suspended by
// SIGSTOP, the system terminates that group.
func childAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

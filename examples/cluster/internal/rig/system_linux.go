package rig

import "syscall"

// childAttributes shields a child from terminal signals, and resumes it when the parent dies. A frozen child would
// otherwise never notice the parent's death.
func childAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGCONT}
}

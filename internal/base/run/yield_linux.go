package run

import "syscall"

// YieldThread lets the operating system run another thread on this core, if one is waiting.
func YieldThread() { _, _, _ = syscall.RawSyscall(syscall.SYS_SCHED_YIELD, 0, 0, 0) }

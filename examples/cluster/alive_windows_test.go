package main

import "syscall"

// alive reports whether a process with this id runs. Windows has no signal that only asks.
func alive(pid int) bool {
	process, err := syscall.OpenProcess(syscall.SYNCHRONIZE, false, uint32(pid))
	if err != nil {
		return false
	}
	defer syscall.CloseHandle(process)
	state, err := syscall.WaitForSingleObject(process, 0)
	return err == nil && state == syscall.WAIT_TIMEOUT
}

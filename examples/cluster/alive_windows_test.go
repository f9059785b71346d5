package main

import "syscall"

// alive reports whether the process with this id is running. Windows has no equivalent of signal 0.
func alive(pid int) bool {
	process, err := syscall.OpenProcess(syscall.SYNCHRONIZE, false, uint32(pid))
	if err != nil {
		return false
	}
	defer syscall.CloseHandle(process)
	state, err := syscall.WaitForSingleObject(process, 0)
	return err == nil && state == syscall.WAIT_TIMEOUT
}

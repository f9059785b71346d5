package vfs

import "golang.org/x/sys/unix"

// memoryBytes returns the machine's physical memory, or 0 if it is unknown.
func memoryBytes() int64 {
	all, err := unix.SysctlUint64("hw.memsize")
	if err != nil {
		return 0
	}
	return int64(all)
}

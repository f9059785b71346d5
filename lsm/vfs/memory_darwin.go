package vfs

import "golang.org/x/sys/unix"

// memoryBytes is what the machine has.
func memoryBytes() int64 {
	all, err := unix.SysctlUint64("hw.memsize")
	if err != nil {
		return 0
	}
	return int64(all)
}

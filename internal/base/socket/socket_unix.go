//go:build unix && (!linux || race)

package socket

import "syscall"

// writeSocket writes as much of b as the socket accepts without blocking.
func writeSocket(fd uintptr, b []byte) (int, error) { return syscall.Write(int(fd), b) }

//go:build !linux && !darwin && !freebsd && !dragonfly

package vfs

import (
	"errors"
	"syscall"
)

// MaxFiles returns 0, because the file descriptor limit is absent or unknown on this platform.
func MaxFiles() int { return 0 }

func isNoMemory(err error) bool {
	// These are Windows error codes.
	const (
		notEnoughMemory   = syscall.Errno(8)
		commitmentLimit   = syscall.Errno(1455)
		noSystemResources = syscall.Errno(1450)
	)
	for _, e := range []error{syscall.ENOMEM, notEnoughMemory, commitmentLimit, noSystemResources} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

//go:build darwin || freebsd || dragonfly

package vfs

import "golang.org/x/sys/unix"

// availableBytes gives the free bytes of a volume, whose blocks here are of Bsize.
func availableBytes(s *unix.Statfs_t) int64 { return max(int64(s.Bavail), 0) * int64(s.Bsize) }

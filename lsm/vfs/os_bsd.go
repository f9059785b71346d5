//go:build darwin || freebsd || dragonfly

package vfs

import "golang.org/x/sys/unix"

// availableBytes returns the free space of a volume. On these systems, blocks are counted in units of Bsize.
func availableBytes(s *unix.Statfs_t) int64 { return max(int64(s.Bavail), 0) * int64(s.Bsize) }

// IsLinked reports whether the file is known to have a name in some directory.
func (f *osFile) IsLinked() bool { return f.isLinkedByFstat() }

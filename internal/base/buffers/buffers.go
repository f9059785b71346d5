// Package buffers sizes what the servers of a node may hold for their clients, so that a node in a
// small container refuses requests before the kernel ends it.
package buffers

import (
	"runtime/debug"
	"sync"

	"example.com/kvstore/lsm/vfs"
)

const (
	// fullSizeMemory is the memory from which on all buffers have their full size.
	fullSizeMemory = 1 << 30
	// maxShrinkFactor is the part of its full size, as a divisor, that a buffer always has.
	maxShrinkFactor = 8
)

// Bound gives the size of a buffer that has so many bytes in a process with ample memory.
func Bound(full int64) int64 { return scaleToMemory(full, memoryLimit()) }

func scaleToMemory(full, memory int64) int64 {
	return max(full*min(memory, fullSizeMemory)/fullSizeMemory, full/maxShrinkFactor)
}

// memoryLimit is the least of the machine's memory, the container's limit and GOMEMLIMIT. It is read once, so
// a limit that kvctl later derives from it does not shrink the buffers again.
var memoryLimit = sync.OnceValue(func() int64 {
	limit := debug.SetMemoryLimit(-1)
	if all := vfs.OS.Memory(); all > 0 {
		return min(limit, all)
	}
	return limit
})

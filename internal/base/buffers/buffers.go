// Package buffers scales the servers' client buffers to the available memory, so that a node in a small container
// rejects requests before the kernel kills it. It also recycles large buffers.
package buffers

import (
	"runtime/debug"
	"sync"

	"example.com/kvstore/lsm/vfs"
)

const (
	// fullSizeMemory is the amount of memory at or above which all buffers have their full size.
	fullSizeMemory = 1 << 30
	// maxShrinkFactor keeps every buffer at no less than 1/8 of its full size.
	maxShrinkFactor = 8
)

// Bound returns the size to use for a buffer: fullSizeBytes, scaled down if the process has less than 1 GiB of
// memory.
func Bound(fullSizeBytes int64) (scaledBytes int64) {
	return scaleBufferToMemoryLimit(fullSizeBytes, memoryLimit())
}

func scaleBufferToMemoryLimit(fullSizeBytes, limitBytes int64) (bufferBytes int64) {
	return max(fullSizeBytes*min(limitBytes, fullSizeMemory)/fullSizeMemory, fullSizeBytes/maxShrinkFactor)
}

// memoryLimit returns the minimum of the machine's memory, the container's limit and GOMEMLIMIT. It is computed
// only once, because kvctl later lowers Go's memory limit, which must not shrink the buffers further.
var memoryLimit = sync.OnceValue(func() int64 {
	limit := debug.SetMemoryLimit(-1)
	if all := vfs.OS.Memory(); all > 0 {
		return min(limit, all)
	}
	return limit
})

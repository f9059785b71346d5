package main

import (
	"os"
	"runtime/debug"

	"example.com/kvstore/lsm/vfs"
)

// limitHeap sets a Go memory limit, unless GOMEMLIMIT is set, so that the heap does not outgrow the machine or
// container. It returns a function that restores the previous limit. Only 'kvctl serve' may call it, because the
// limit is process-wide and the default MemoryBytes depends on it.
func limitHeap(memoryBytes int64) (undo func()) {
	totalMemory := vfs.OS.Memory()
	if totalMemory == 0 || os.Getenv("GOMEMLIMIT") != "" {
		return func() {}
	}
	before := debug.SetMemoryLimit(heapLimit(totalMemory, memoryBytes))
	return func() { debug.SetMemoryLimit(before) }
}

// heapLimit returns the Go memory limit. It subtracts the storage engine's budget, which is mostly off-heap, and
// leaves a quarter of the remainder for kernel buffers. The result is at least a quarter of all memory, so that the
// garbage collector does not run constantly.
func heapLimit(totalMemory, memoryBytes int64) int64 {
	return max((totalMemory-memoryBytes)/4*3, totalMemory/4)
}

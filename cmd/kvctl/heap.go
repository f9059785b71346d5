package main

import (
	"os"
	"runtime/debug"

	"example.com/kvstore/lsm/vfs"
)

// limitHeap keeps the garbage collector from letting the heap double beyond what the machine or the container
// has, unless GOMEMLIMIT is set. It returns a function that undoes that. Only serve may call it: the limit is
// the whole process's, and the default of MemoryBytes follows it.
func limitHeap(memoryBytes int64) (undo func()) {
	totalMemory := vfs.OS.Memory()
	if totalMemory == 0 || os.Getenv("GOMEMLIMIT") != "" {
		return func() {}
	}
	before := debug.SetMemoryLimit(heapLimit(totalMemory, memoryBytes))
	return func() { debug.SetMemoryLimit(before) }
}

// heapLimit is what the engine, which is mostly beside the heap, leaves of all memory, less a quarter for
// the kernel's buffers. It has a floor, below which the collector would do little else but run.
func heapLimit(totalMemory, memoryBytes int64) int64 {
	return max((totalMemory-memoryBytes)/4*3, totalMemory/4)
}

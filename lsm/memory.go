package lsm

import (
	"math"
	"runtime/debug"

	"example.com/kvstore/lsm/vfs"
)

const (
	// mostDefaultMemory is on 32-bit systems an eighth of what an address can say.
	mostDefaultMemory  = min(1<<30, math.MaxInt/8)
	leastDefaultMemory = 4 << 20
	defaultShare       = 4 // of the process's memory
)

// DefaultMemory is the default memory budget of a store: a quarter of the smallest of
// the machine's memory, the container limit and GOMEMLIMIT, at most 1 GiB (256 MiB on
// 32-bit systems).
func DefaultMemory() int64 { return shareOf(debug.SetMemoryLimit(-1), vfs.OS.Memory()) }

// shareOf is DefaultMemory for a limit of the Go heap and for the memory of the process, 0 if
// nobody knows it. Most of what a tree takes is beside the Go heap: where the heap may grow
// until little is left, that has to do.
func shareOf(heap, all int64) int64 {
	most := min(heap/defaultShare, mostDefaultMemory)
	if all > 0 {
		most = min(most, all/defaultShare)
		if heap < all {
			most = min(most, max(all-heap, all/16))
		}
	}
	return max(most, leastDefaultMemory)
}

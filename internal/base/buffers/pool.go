package buffers

import (
	"math/bits"
	"sync"

	"example.com/kvstore/internal/base/invariants"
)

// Large buffers are pooled because a node's heap is small, so that allocating a few megabytes starts a garbage
// collection. The collector empties the pools after a burst.
const (
	// maxSmallBytes is the capacity of the largest buffer that is too small to pool.
	maxSmallBytes = 64 << 10
	// maxSizeClass limits pooled buffers to 4 MiB.
	maxSizeClass = 22
)

// pools has one pool for each power of two, so that a buffer is less than twice as large as its contents.
var pools [maxSizeClass + 1]sync.Pool

func isPooledSize(size int) bool { return size > maxSmallBytes && size <= 1<<maxSizeClass }

func poolFor(size int) *sync.Pool { return &pools[bits.Len(uint(size-1))] }

// Reuse prepares b for appending n bytes. If b is too small and a recycled buffer fits, Reuse moves the contents
// there and recycles b. Otherwise it returns b, and leaves the allocation to append, which need not zero the memory.
func Reuse(b []byte, n int) []byte {
	if len(b)+n <= cap(b) {
		return b
	}
	return tryMoveToPooledBuffer(b, len(b)+n)
}

func tryMoveToPooledBuffer(b []byte, size int) []byte {
	if !isPooledSize(size) {
		return b
	}
	pooled, ok := poolFor(size).Get().(*[]byte)
	if !ok || cap(*pooled) < size {
		return b
	}
	moved := append(*pooled, b...)
	Recycle(b)
	return moved
}

// Recycle makes b available to Reuse. Nothing may refer to its memory afterwards, up to its capacity.
func Recycle(b []byte) {
	if !isPooledSize(cap(b)) {
		return
	}
	if invariants.Enabled {
		// Zero the buffer so that tests notice a later use.
		clear(b[:cap(b)])
	}
	poolFor(cap(b)).Put(new(b[:0]))
}

// Package prefetch issues CPU prefetch hints for memory that will be needed soon. Unlike a load, a prefetch does
// not stall, so the cache misses of several lookups can overlap.
package prefetch

import "unsafe"

const (
	lineBytes = 64
	// headLines is enough cache lines for a small record. The hardware prefetcher handles the rest of a larger one.
	headLines = 3
)

// ForRead prefetches the cache line at p for reading.
func ForRead[T any](p *T) { prefetchLineForRead(unsafe.Pointer(p)) }

// FirstCacheLines prefetches the first few cache lines of b for reading.
func FirstCacheLines(b []byte) {
	for i := 0; i < min(len(b), headLines*lineBytes); i += lineBytes {
		ForRead(&b[i])
	}
}

// ForWrite prefetches the cache line at p for writing. Without it, the cache miss of a write to p would stall the
// next lock or atomic operation.
func ForWrite[T any](p *T) { prefetchLineForWrite(unsafe.Pointer(p)) }

// ForAppend prefetches the first few cache lines that appending appendBytes bytes to b will write, within b's capacity.
func ForAppend(b []byte, appendBytes int) {
	spare := b[len(b):cap(b)]
	end := min(len(spare), appendBytes+lineBytes, (headLines+1)*lineBytes)
	for i := lineBytes - 1; i < end; i += lineBytes {
		ForWrite(&spare[i])
	}
}

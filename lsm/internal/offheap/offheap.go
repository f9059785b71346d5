// Package offheap allocates memory that the garbage collector neither scans nor counts. Large allocations do not
// raise the heap goal, and return to the operating system as soon as they are freed.
//
// The caller of Alloc must free the memory exactly once, after all slices into it are out of use. A later access
// may crash the process. The memory must not hold Go pointers, because the collector cannot see them.
package offheap

import (
	"fmt"
	"sync/atomic"
)

// pageBytes is the allocation granularity. It is the page size of most systems and divides the page size of the
// others.
const pageBytes = 4 << 10

// grainBytes is the granularity of allocations up to half a page. A small table's filter and index take a few dozen
// bytes, and rounding each up to a page would quickly exhaust a small memory budget.
const grainBytes = 64

// minMapped is the smallest allocation that uses mmap. Unmapping interrupts all CPUs, which for a few pages costs
// more than garbage collection.
const minMapped = 4 * pageBytes

// HugeBytes is the smallest allocation that uses huge pages, if the OS has them. Touching one byte may then make
// this much memory resident.
const HugeBytes = 2 << 20

var live atomic.Int64

// AllocatedBytes returns the number of bytes allocated and not yet freed, counting only whole pages.
func AllocatedBytes() int64 { return live.Load() }

// AllocLowLatency is like Alloc, but avoids huge pages while they are slow to fault in. Use it for memory that a
// writer is waiting for. Use Alloc for long-lived, randomly accessed memory, where huge pages are worth the wait.
func AllocLowLatency(n int) []byte { return allocTracked(n, true) }

// Discard returns the physical memory of part, a page-aligned piece of an allocation, to the OS. The part remains
// usable, but its contents are undefined.
func Discard(part []byte) { discard(part) }

// Prefault makes an allocation resident in one system call, where supported. That costs half as much as faulting in
// each page.
func Prefault(b []byte) {
	if len(b) > 0 && !isOnHeap(b) {
		prefault(b)
	}
}

// Alloc returns n zeroed bytes with a usable capacity of at least AllocationSize(n). It uses the Go heap for small
// sizes, and when the OS refuses a mapping because of a resource limit. n must not be negative. Alloc(0) returns
// nil.
func Alloc(n int) []byte { return allocTracked(n, false) }

// AllocationSize returns the number of bytes that Alloc(n) actually uses.
func AllocationSize(n int) int {
	if n <= pageBytes/2 {
		return roundUp(n, grainBytes)
	}
	return roundUp(n, pageBytes)
}

func roundUp(n, unit int) int { return (n + unit - 1) &^ (unit - 1) }

func allocTracked(n int, lowLatency bool) []byte {
	if n < 0 {
		panic(fmt.Sprintf("offheap: Alloc(%d)", n))
	}
	if n == 0 {
		return nil
	}
	size := AllocationSize(n)
	var b []byte
	if size < minMapped && !TrapsUseAfterFree {
		b = allocOnHeap(size)
	} else {
		b = alloc(roundUp(n, pageBytes), lowLatency)
	}
	live.Add(int64(cap(b)) &^ (pageBytes - 1))
	return b[:n]
}

// Free releases memory from Alloc. b must have the same start and capacity as the original slice; Free panics if it
// detects otherwise. Free(nil) does nothing.
func Free(b []byte) {
	if cap(b) == 0 {
		return
	}
	live.Add(-(int64(cap(b)) &^ (pageBytes - 1)))
	free(b[:cap(b)])
}

// allocOnHeap returns n bytes from the Go heap.
//
// Invariant: the capacity is never a whole number of pages, which is how free distinguishes it from a mapping.
func allocOnHeap(n int) []byte { return make([]byte, n, n+1) }

func isOnHeap(b []byte) bool { return cap(b)%pageBytes != 0 }

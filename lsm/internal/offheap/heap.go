//go:build !unix || race

package offheap

// alloc uses the Go heap where mmap is unavailable, and under the race detector, which does not see accesses to
// mapped memory.
func alloc(n int, _ bool) []byte { return allocOnHeap(n) }

func free(b []byte) { poison(b) }

func discard(part []byte) { poison(part) }

func prefault([]byte) {}

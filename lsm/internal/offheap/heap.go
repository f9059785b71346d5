//go:build !unix || race

package offheap

// The race detector sees accesses to the Go heap only.
func alloc(n int, _ bool) []byte { return allocOnHeap(n) }

func free(b []byte) { poison(b) }

func discard(part []byte) { poison(part) }

func populate([]byte) {}

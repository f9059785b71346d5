//go:build invariants

package offheap

// TrapsUseAfterFree is true if freed memory is never reused, so that a stale access faults. Pools must not recycle
// memory in this build.
const TrapsUseAfterFree = true

// poison overwrites b with garbage to expose use after free.
func poison(b []byte) {
	b[0] = 0xdb
	for n := 1; n < len(b); n *= 2 {
		copy(b[n:], b[:n])
	}
}

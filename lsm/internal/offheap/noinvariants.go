//go:build !invariants

package offheap

// TrapsUseAfterFree is true only under the "invariants" build tag.
const Traps = false

func poison([]byte) {}

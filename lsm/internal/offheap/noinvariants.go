//go:build !invariants

package offheap

// TrapsUseAfterFree is true only under the "invariants" build tag.
const TrapsUseAfterFree = false

func poison([]byte) {}

package coord

import (
	"example.com/kvstore/internal/coord/owner"
	"example.com/kvstore/internal/store"
)

// A ResultAllocationMode says whether the keys and values of a multi-key result share allocations.
type ResultAllocationMode bool

const (
	// Unpacked allocates each key and value separately, so that retaining one does not keep the others alive.
	Unpacked ResultAllocationMode = false
	// Packed lets small keys and values share an allocation. It suits callers that discard the whole result
	// together.
	Packed ResultAllocationMode = true
)

// A replyValueCopier copies values out of pooled reply buffers, so that the caller of a multi-key read can keep them.
type replyValueCopier struct {
	packing ResultAllocationMode
	values  owner.Arena // never freed, because the caller keeps the values
}

func (c *replyValueCopier) copyValue(value []byte) []byte {
	if c.packing == Unpacked {
		return store.CloneValue(value)
	}
	return c.values.Clone(value)
}

package coord

import (
	"strings"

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

// A resultCopier copies keys and values out of pooled reply buffers, so that the caller of a multi-key read or scan
// can keep them.
type resultCopier struct {
	packing ResultAllocationMode
	keys    strings.Builder
	values  owner.Arena // never freed, because the caller keeps the values
}

func (c *resultCopier) reserveKeyBytes(keyBytes int) {
	if c.packing == Packed {
		c.keys.Grow(keyBytes)
	}
}

func (c *resultCopier) copyKey(key []byte) string {
	if c.packing == Unpacked {
		return string(key)
	}
	from := c.keys.Len()
	c.keys.Write(key)
	return c.keys.String()[from:]
}

func (c *resultCopier) copyValue(value []byte) []byte {
	if c.packing == Unpacked {
		return store.CloneValue(value)
	}
	return c.values.Clone(value)
}

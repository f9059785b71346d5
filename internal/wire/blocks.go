package wire

import "unsafe"

const (
	// If a reply has at least minResultsToPack results, its keys and values share allocations.
	minResultsToPack = 16
	// blockBytes is the size of a shared allocation. It is small, because a caller that keeps one key or value keeps
	// its whole block alive.
	blockBytes = 1 << 10
	// maxPackedBytes is the size of the largest key or value that shares a block.
	maxPackedBytes = blockBytes / 8
)

// A blockAllocator copies small byte strings into shared blocks. The zero value is ready to use.
type blockAllocator struct{ free []byte }

// clone returns a copy of b, or nil if b is empty. The copy has no spare capacity, so appending to it cannot overwrite
// its neighbour.
func (a *blockAllocator) clone(b []byte) []byte {
	n := len(b)
	if n == 0 || n > maxPackedBytes {
		return cloneOrNil(b)
	}
	if len(a.free) < n {
		a.free = make([]byte, blockBytes)
	}
	own := a.free[:n:n]
	a.free = a.free[n:]
	copy(own, b)
	return own
}

func (r *decoder) copyResultKey(key []byte) string {
	if !r.packsResults {
		return string(key)
	}
	own := r.keys.clone(key)
	return unsafe.String(unsafe.SliceData(own), len(own)) // Nothing else refers to these bytes.
}

func (r *decoder) copyResultValue(value []byte) []byte {
	if !r.packsResults {
		return cloneOrNil(value)
	}
	return r.values.clone(value)
}

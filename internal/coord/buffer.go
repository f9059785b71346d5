package coord

import (
	"sync"

	"example.com/kvstore/vclock"
)

// maxPooledValueBytes is the capacity of the largest buffer that is returned to largeValuePool.
const maxPooledValueBytes = 1 << 20

// largeValuePool holds buffers for values larger than maxRetainedValueBytes. The garbage collector empties it after
// a burst.
var largeValuePool = sync.Pool{New: func() any { return new([]byte) }}

// A valueBuffer is reusable memory for a value that is needed only during one call. A node's heap is small, so
// allocating each large value would trigger frequent garbage collections. The zero value is ready to use.
type valueBuffer struct {
	own      []byte
	borrowed *[]byte // from largeValuePool, or nil
}

// bufferForSize returns a buffer for about size bytes. The caller stores the filled slice back through the pointer.
func (b *valueBuffer) bufferForSize(size int) *[]byte {
	if size <= maxRetainedValueBytes {
		return &b.own
	}
	if b.borrowed == nil {
		b.borrowed = largeValuePool.Get().(*[]byte)
	}
	return b.borrowed
}

// storeCopy copies value into the buffer, replacing its contents. It skips the copy if value already is the buffer's
// content.
func (b *valueBuffer) storeCopy(value []byte) []byte {
	memory := b.bufferForSize(len(value))
	if len(value) > 0 && len(value) == len(*memory) && &value[0] == &(*memory)[0] {
		return value
	}
	*memory = append((*memory)[:0], value...)
	return *memory
}

// release invalidates the buffer's value and frees any large allocation.
func (b *valueBuffer) release() {
	if cap(b.own) > maxRetainedValueBytes {
		b.own = nil
	}
	if b.borrowed != nil && cap(*b.borrowed) <= maxPooledValueBytes {
		largeValuePool.Put(b.borrowed)
	}
	b.borrowed = nil
}

func totalValueBytes(siblings []vclock.Sibling) (size int) {
	for i := range siblings {
		size += len(siblings[i].Value)
	}
	return size
}

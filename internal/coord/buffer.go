package coord

import (
	"sync"

	"example.com/kvstore/vclock"
)

// maxPooledValueBytes is the largest memory that calls hand on to each other.
const maxPooledValueBytes = 1 << 20

// largeValuePool has the memory for values above maxRetainedValueBytes. The garbage collector empties it after a burst.
var largeValuePool = sync.Pool{New: func() any { return new([]byte) }}

// A valueBuffer is the memory for one value that does not outlast its call. The heap of a node is small, so a new
// allocation for each large value would keep the garbage collector running. The zero buffer is ready.
type valueBuffer struct {
	own      []byte
	borrowed *[]byte // from largeValuePool, or nil
}

// memoryFor gives the place for a value of about size bytes. The caller stores the slice that it has filled there.
func (b *valueBuffer) memoryFor(size int) *[]byte {
	if size <= maxRetainedValueBytes {
		return &b.own
	}
	if b.borrowed == nil {
		b.borrowed = largeValuePool.Get().(*[]byte)
	}
	return b.borrowed
}

// copyOf gives a copy of a value, which takes the place of the buffer's last one. If it is that one, it stays.
func (b *valueBuffer) copyOf(value []byte) []byte {
	memory := b.memoryFor(len(value))
	if len(value) > 0 && len(value) == len(*memory) && &value[0] == &(*memory)[0] {
		return value
	}
	*memory = append((*memory)[:0], value...)
	return *memory
}

// release ends the use of the value, and gives up large memory.
func (b *valueBuffer) release() {
	if cap(b.own) > maxRetainedValueBytes {
		b.own = nil
	}
	if b.borrowed != nil && cap(*b.borrowed) <= maxPooledValueBytes {
		largeValuePool.Put(b.borrowed)
	}
	b.borrowed = nil
}

// totalValueBytes is the size of the values of siblings.
func totalValueBytes(siblings []vclock.Sibling) (size int) {
	for i := range siblings {
		size += len(siblings[i].Value)
	}
	return size
}

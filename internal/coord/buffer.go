package coord

import (
	"sync"

	"example.com/kvstore/vclock"
)

// shareValueBytes is the largest memory that calls hand on to each other.
const shareValueBytes = 1 << 20

// sharedMemory has the memory for values above keepValueBytes. The garbage collector empties it after a burst.
var sharedMemory = sync.Pool{New: func() any { return new([]byte) }}

// A buffer is the memory for one value that does not outlast its call. The heap of a node is small, so a new
// allocation for each large value would keep the garbage collector running. The zero buffer is ready.
type buffer struct {
	own      []byte
	borrowed *[]byte // from sharedMemory, or nil
}

// memoryFor gives the place for a value of about size bytes. The caller stores the slice that it has filled there.
func (b *buffer) memoryFor(size int) *[]byte {
	if size <= keepValueBytes {
		return &b.own
	}
	if b.borrowed == nil {
		b.borrowed = sharedMemory.Get().(*[]byte)
	}
	return b.borrowed
}

// copyOf gives a copy of a value, which takes the place of the buffer's last one. If it is that one, it stays.
func (b *buffer) copyOf(value []byte) []byte {
	memory := b.memoryFor(len(value))
	if len(value) > 0 && len(value) == len(*memory) && &value[0] == &(*memory)[0] {
		return value
	}
	*memory = append((*memory)[:0], value...)
	return *memory
}

// release ends the use of the value, and gives up large memory.
func (b *buffer) release() {
	if cap(b.own) > keepValueBytes {
		b.own = nil
	}
	if b.borrowed != nil && cap(*b.borrowed) <= shareValueBytes {
		sharedMemory.Put(b.borrowed)
	}
	b.borrowed = nil
}

// bytesIn is the size of the values of siblings.
func bytesIn(siblings []vclock.Sibling) (size int) {
	for i := range siblings {
		size += len(siblings[i].Value)
	}
	return size
}

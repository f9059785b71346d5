package owner

import (
	"sync"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

const (
	// maxPooledArenaBytes is the largest Memory that is used again. It holds a full page of small values, and its message.
	// maxPooledSmallArenaBytes is the same for those of NewSmallMemory.
	maxPooledArenaBytes, maxPooledSmallArenaBytes = 4 * PageBytes, 256 << 10
	// entryBytes is about the size of one of the Records or Answers.
	entryBytes = 96
	// Keys and values up to maxChunkedBytes share chunks, of which the first has firstChunkBytes.
	maxChunkedBytes, firstChunkBytes = 512, 4 << 10
)

// A Memory holds a request or reply with many records, at the owner or at the coordinator. It is used again, since the
// garbage of such messages would cost as much as reading them. The zero Memory is ready, for what is to be kept.
type Memory struct {
	// Message is for an encoding, Records for those of a page or a request, and Answers for those to a request
	// for many keys. All are empty at first.
	Message []byte
	Records []replica.KeyRecord
	Answers []replica.ManyAnswer

	chunk []byte
	small bool // it is one of smallArenaPool
}

var (
	arenaPool      = sync.Pool{New: func() any { return new(Memory) }}
	smallArenaPool = sync.Pool{New: func() any { return &Memory{small: true} }}
)

// NewMemory gives an empty Memory. It is left to the collector unless Free follows.
func NewMemory() *Memory { return arenaPool.Get().(*Memory) }

// NewSmallMemory is NewMemory for a caller who may hold it for long, as while an owner hangs. It never gives the
// megabytes that a page has left.
func NewSmallMemory() *Memory { return smallArenaPool.Get().(*Memory) }

// Free ends the use of m, and of all keys and values that lie in it.
func (m *Memory) Free() {
	if invariants.Enabled { // so that a later use shows
		clear(m.Message)
		clear(m.chunk)
	}
	clear(m.Records)
	clear(m.Answers)
	m.Message = m.Message[:0]
	m.Records = m.Records[:0]
	m.Answers = m.Answers[:0]
	m.chunk = m.chunk[:0]
	size := cap(m.Message) + cap(m.chunk) + entryBytes*(cap(m.Records)+cap(m.Answers))
	switch {
	case m.small && size <= maxPooledSmallArenaBytes:
		smallArenaPool.Put(m)
	case !m.small && size <= maxPooledArenaBytes:
		arenaPool.Put(m)
	}
}

// Shares reports whether Clone would put b into a Memory. Otherwise it gives b memory of its own.
func Shares(b []byte) bool { return len(b) > 0 && len(b) <= maxChunkedBytes }

// Clone is store.CloneValue that puts what is small into m.
func (m *Memory) Clone(b []byte) []byte {
	if !Shares(b) {
		return store.CloneValue(b)
	}
	if cap(m.chunk)-len(m.chunk) < len(b) {
		m.chunk = make([]byte, 0, max(2*cap(m.chunk), firstChunkBytes))
	}
	from := len(m.chunk)
	m.chunk = append(m.chunk, b...)
	return m.chunk[from:len(m.chunk):len(m.chunk)]
}

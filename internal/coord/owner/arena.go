package owner

import (
	"sync"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/replica"
)

const (
	// maxPooledArenaBytes is the size of the largest Arena that is reused. It fits a full page of small values and
	// its encoding.
	maxPooledArenaBytes = 4 * PageBytes
	// maxPooledSmallArenaBytes is the size of the largest Arena that NewSmallArena reuses.
	maxPooledSmallArenaBytes = 256 << 10
	// entryBytes is the approximate size of one element of Arena.Records or Arena.Answers.
	entryBytes = 96
	// maxChunkedBytes is the size of the largest key or value that is copied into an Arena's shared chunk.
	maxChunkedBytes = 512
	// firstChunkBytes is the size of an Arena's first chunk. Each further chunk is twice as large.
	firstChunkBytes = 4 << 10
)

// An Arena holds the buffers for a request or reply with many records, at the owner or at the coordinator. Arenas
// are pooled, because garbage-collecting such messages would cost as much as reading them. The zero Arena is ready
// to use. Use it instead of a pooled one if the results must outlive the request.
type Arena struct {
	// Message is a buffer for an encoded message. Like Records and Answers, it is initially empty.
	Message []byte
	// Records holds the records of a scan page or a request.
	Records []replica.KeyRecord
	// Answers holds the answers to a multi-key request.
	Answers []replica.ManyAnswer
	// Checksum is reused for the checksum of the keys in Records.
	Checksum store.RangeChecksum

	chunk []byte
	// small is set if the Arena belongs to smallArenaPool.
	small bool
}

var (
	arenaPool      = sync.Pool{New: func() any { return new(Arena) }}
	smallArenaPool = sync.Pool{New: func() any { return &Arena{small: true} }}
)

// NewArena returns an empty Arena from the pool. Calling Free is optional: an Arena that is not freed is garbage
// collected.
func NewArena() *Arena { return arenaPool.Get().(*Arena) }

// NewSmallArena is like NewArena, for callers that may hold the Arena for a long time, for example while waiting
// for an unresponsive owner. It uses a separate pool, so that such callers do not pin buffers that a scan has grown
// to megabytes.
func NewSmallArena() *Arena { return smallArenaPool.Get().(*Arena) }

// Free returns m to its pool. Neither m nor the keys and values stored in m may be used afterwards.
func (m *Arena) Free() {
	if invariants.Enabled {
		// Zero the buffers so that tests notice a use after Free.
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

// FitsInArena reports whether Arena.Clone would copy b into the Arena instead of allocating separately.
func FitsInArena(b []byte) bool { return len(b) > 0 && len(b) <= maxChunkedBytes }

// Clone returns a copy of b. Small slices are copied into m, and others are allocated by store.CloneValue.
func (m *Arena) Clone(b []byte) []byte {
	if !FitsInArena(b) {
		return store.CloneValue(b)
	}
	if cap(m.chunk)-len(m.chunk) < len(b) {
		m.chunk = make([]byte, 0, max(2*cap(m.chunk), firstChunkBytes))
	}
	from := len(m.chunk)
	m.chunk = append(m.chunk, b...)
	return m.chunk[from:len(m.chunk):len(m.chunk)]
}

package offheap

import (
	"math"
	"math/bits"
	"sync"
)

// minPiece bounds how small a tree of little memory makes the pieces of its pool.
const minPiece = pageBytes

// A Pool reuses off-heap memory. A fresh mapping costs a page fault for every 4 KiB, or
// one in which the kernel must find and clear a 2 MiB page.
//
// Idle memory is kept only while idle and used memory together are within limit.
// Callers must bound their own use. A nil Pool keeps nothing.
type Pool struct {
	piece int // bytes, a power of two
	limit int

	mu struct {
		sync.Mutex
		idle    [maxClasses][][]byte // by size: class c has piece << c bytes
		bytes   int                  // in idle
		maxIdle int                  // that may lie idle
		used    int                  // given out
		// closed keeps nothing: a reader may end after the tree.
		closed bool
	}
}

// maxClasses bounds the sizes that are kept: the largest are piece << 15.
const maxClasses = 16

// NewPool makes a pool that holds up to limit bytes. It keeps pieces of up to
// pieceBytes, of a huge page at most, and what has twice the size of another.
func NewPool(pieceBytes, limit int64) *Pool {
	piece := min(max(pieceBytes, minPiece), HugeBytes)
	p := &Pool{piece: 1 << (bits.Len64(uint64(piece)) - 1), limit: clampToInt(limit)}
	p.mu.maxIdle = p.limit
	return p
}

// clampToInt is n, or the highest int there is where that is less: on 32-bit systems.
func clampToInt(n int64) int { return int(min(n, math.MaxInt)) }

// PieceBytes is the smallest size that is kept, a power of two.
func (p *Pool) PieceBytes() int {
	if p == nil {
		return minPiece
	}
	return p.piece
}

// sizeClass gives the class of a size, or -1 if it has none.
func (p *Pool) sizeClass(n int) int {
	c := bits.TrailingZeros(uint(n)) - bits.TrailingZeros(uint(p.piece))
	if n != p.piece<<max(c, 0) || c >= maxClasses {
		return -1
	}
	return c
}

// Get gives at least n bytes with any content, whole pages. Sizes that are kept come
// from there.
func (p *Pool) Get(n int) []byte {
	n = (n + pageBytes - 1) &^ (pageBytes - 1)
	if p == nil {
		return AllocHasty(n)
	}
	var b []byte
	var free [][]byte
	c := p.sizeClass(n)
	p.mu.Lock()
	p.mu.used += n
	if c >= 0 && len(p.mu.idle[c]) > 0 {
		b = p.takeLocked(c)
	} else {
		// Nothing idle fits: it makes room.
		free = p.trimLocked(p.limit - p.mu.used)
	}
	p.mu.Unlock()
	freeAll(free)
	if b == nil {
		b = AllocHasty(n)
	}
	return b
}

// Cede gives n idle bytes away for good, to be freed with Free; nil if there is no such piece.
func (p *Pool) Cede(n int) []byte {
	if p == nil || n != p.piece {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.idle[0]) == 0 {
		return nil
	}
	return p.takeLocked(0)
}

func (p *Pool) takeLocked(class int) []byte {
	idle := p.mu.idle[class]
	b := idle[len(idle)-1]
	idle[len(idle)-1] = nil
	p.mu.idle[class] = idle[:len(idle)-1]
	p.mu.bytes -= len(b)
	return b
}

// trimLocked takes out what lies idle beyond so many bytes, the largest first.
func (p *Pool) trimLocked(maxIdle int) (free [][]byte) {
	for c := maxClasses - 1; c >= 0; c-- {
		for len(p.mu.idle[c]) > 0 && p.mu.bytes > maxIdle {
			free = append(free, p.takeLocked(c))
		}
	}
	return free
}

// Put takes back what Get gave.
func (p *Pool) Put(b []byte) {
	if p == nil {
		Free(b)
		return
	}
	c := p.sizeClass(len(b))
	p.mu.Lock()
	p.mu.used -= len(b)
	if c >= 0 && p.mu.bytes+len(b) <= min(p.mu.maxIdle, p.limit-p.mu.used) && !p.mu.closed && !Traps {
		p.mu.idle[c] = append(p.mu.idle[c], b)
		p.mu.bytes += len(b)
		b = nil
	}
	p.mu.Unlock()
	Free(b)
}

// Bytes is the memory that lies idle.
func (p *Pool) Bytes() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int64(p.mu.bytes)
}

// Keep says how many bytes may lie idle from now on, and frees what is beyond.
func (p *Pool) Keep(maxIdle int64) {
	p.mu.Lock()
	p.mu.maxIdle = clampToInt(maxIdle)
	free := p.trimLocked(p.mu.maxIdle)
	p.mu.Unlock()
	freeAll(free)
}

// Close frees what lies idle, and makes the pool keep nothing any more. What is
// still in use is freed when it is given back.
func (p *Pool) Close() {
	p.mu.Lock()
	p.mu.closed = true
	free := p.trimLocked(0)
	p.mu.Unlock()
	freeAll(free)
}

func freeAll(all [][]byte) {
	for _, b := range all {
		Free(b)
	}
}

package offheap

import (
	"math"
	"math/bits"
	"sync"
)

// minPiece is the lower limit for a pool's smallest size class.
const minPiece = pageBytes

// A Pool reuses off-heap memory, because newly mapped memory is slow on first access. Each 4 KiB costs a page
// fault. With huge pages there are fewer faults, but in each the kernel must find and clear 2 MiB.
//
// The pool keeps idle buffers only while they and the buffers in use together fit its limit. It never refuses a
// request, so callers must bound their own use. A nil Pool keeps nothing.
type Pool struct {
	piece int // size of the smallest class in bytes, a power of two
	limit int

	mu struct {
		sync.Mutex
		idle    [maxClasses][][]byte // one free list for each size class, smallest first
		bytes   int                  // total size of the idle buffers
		maxIdle int                  // limit on the total size of the idle buffers
		used    int                  // total size of the buffers in use
		// closed makes Put free buffers immediately. A reader may return its buffers after the tree is closed.
		closed bool
	}
}

// maxClasses is the number of size classes. Each class has buffers twice as large as the previous one.
const maxClasses = 16

// NewPool returns a pool that holds up to limit bytes. Its smallest size class is minBufferBytes, clamped to
// between a page and a huge page and rounded down to a power of two. Each further class doubles the size.
func NewPool(minBufferBytes, limit int64) *Pool {
	piece := min(max(minBufferBytes, minPiece), HugeBytes)
	p := &Pool{piece: 1 << (bits.Len64(uint64(piece)) - 1), limit: clampToInt(limit)}
	p.mu.maxIdle = p.limit
	return p
}

// clampToInt converts n to an int without overflowing on 32-bit systems.
func clampToInt(n int64) int { return int(min(n, math.MaxInt)) }

// MinBufferBytes returns the smallest pooled buffer size, a power of two.
func (p *Pool) MinBufferBytes() int {
	if p == nil {
		return minPiece
	}
	return p.piece
}

// sizeClass returns the class whose buffers have exactly n bytes, or -1.
func (p *Pool) sizeClass(n int) int {
	c := bits.TrailingZeros(uint(n)) - bits.TrailingZeros(uint(p.piece))
	if n != p.piece<<max(c, 0) || c >= maxClasses {
		return -1
	}
	return c
}

// Get returns an uninitialized buffer of n bytes, rounded up to whole pages. It reuses an idle buffer of that size
// if there is one.
func (p *Pool) Get(n int) []byte {
	n = (n + pageBytes - 1) &^ (pageBytes - 1)
	if p == nil {
		return AllocLowLatency(n)
	}
	var b []byte
	var free [][]byte
	c := p.sizeClass(n)
	p.mu.Lock()
	p.mu.used += n
	if c >= 0 && len(p.mu.idle[c]) > 0 {
		b = p.takeLocked(c)
	} else {
		// No idle buffer has the right size. Free others to stay within the limit.
		free = p.trimLocked(p.limit - p.mu.used)
	}
	p.mu.Unlock()
	freeAll(free)
	if b == nil {
		b = AllocLowLatency(n)
	}
	return b
}

// DetachIdleBuffer permanently removes an idle buffer of n bytes from the pool. The caller must release it with Free. It
// returns nil if n is not MinBufferBytes or no such buffer is idle.
func (p *Pool) DetachIdleBuffer(n int) []byte {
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

// trimLocked removes idle buffers, largest first, until at most maxIdle bytes remain. The caller must free the
// returned buffers.
func (p *Pool) trimLocked(maxIdle int) (free [][]byte) {
	for c := maxClasses - 1; c >= 0; c-- {
		for len(p.mu.idle[c]) > 0 && p.mu.bytes > maxIdle {
			free = append(free, p.takeLocked(c))
		}
	}
	return free
}

// Put returns a buffer from Get to the pool.
func (p *Pool) Put(b []byte) {
	if p == nil {
		Free(b)
		return
	}
	c := p.sizeClass(len(b))
	p.mu.Lock()
	p.mu.used -= len(b)
	if c >= 0 && p.mu.bytes+len(b) <= min(p.mu.maxIdle, p.limit-p.mu.used) && !p.mu.closed && !TrapsUseAfterFree {
		p.mu.idle[c] = append(p.mu.idle[c], b)
		p.mu.bytes += len(b)
		b = nil
	}
	p.mu.Unlock()
	Free(b)
}

// IdleBytes returns the total size of the idle buffers.
func (p *Pool) IdleBytes() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int64(p.mu.bytes)
}

// SetMaxIdle limits the total size of the idle buffers and frees any excess.
func (p *Pool) SetMaxIdle(maxIdle int64) {
	p.mu.Lock()
	p.mu.maxIdle = clampToInt(maxIdle)
	free := p.trimLocked(p.mu.maxIdle)
	p.mu.Unlock()
	freeAll(free)
}

// Close frees the idle buffers. Buffers still in use are freed when they are passed to Put.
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

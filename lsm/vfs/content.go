package vfs

import "slices"

const (
	// pageBytes is the unit of allocation and of copying.
	pageBytes = 4096
	// sectorBytes is the unit that a disk writes atomically.
	sectorBytes = 512
	// maxFileBytes limits the size of an in-memory file, and therefore of its page table.
	maxFileBytes = 1 << 34
)

// A filePage is one block of an in-memory file. A frozen page is immutable, so snapshots can share it, even across file
// systems.
type filePage struct {
	frozen bool
	data   [pageBytes]byte
}

// zeroPage stands for space that is allocated and never written.
var zeroPage = &filePage{frozen: true}

// A fileContent holds the bytes of an in-memory file. It is copy-on-write: a snapshot costs at most one copy of the
// page table, which is deferred until the next change.
//
// Invariant: bytes past size are zero, in every page.
type fileContent struct {
	pages  []*filePage // A nil page is a hole.
	size   int64
	blocks int64 // number of non-nil pages
	// shared is set if a snapshot uses the same page table, which must then be copied before a change.
	shared bool
	lo, hi int // pages [lo, hi) may have changed since the last freeze
}

// pagesFor returns the number of pages needed for n bytes.
func pagesFor(n int64) int { return int((n + pageBytes - 1) / pageBytes) }

func (c *fileContent) unsharePageTable() {
	if c.shared {
		c.pages = slices.Clone(c.pages)
		c.shared = false
	}
}

// markDirty records that pages [lo, hi) have changed.
func (c *fileContent) markDirty(lo, hi int) {
	if c.lo == c.hi {
		c.lo = lo
		c.hi = hi
		return
	}
	c.lo = min(c.lo, lo)
	c.hi = max(c.hi, hi)
}

func (c *fileContent) setPage(i int, p *filePage) {
	if c.pages[i] != nil {
		c.blocks--
	}
	if p != nil {
		c.blocks++
	}
	c.pages[i] = p
}

// growPageTable grows the page table to n pages.
func (c *fileContent) growPageTable(n int) {
	c.unsharePageTable()
	for len(c.pages) < n {
		c.pages = append(c.pages, nil)
	}
}

// writablePage returns page i, first allocating or copying it if necessary.
func (c *fileContent) writablePage(i int) *filePage {
	c.unsharePageTable()
	c.markDirty(i, i+1)
	p := c.pages[i]
	switch {
	case p == nil || p == zeroPage:
		p = new(filePage)
	case p.frozen:
		p = &filePage{data: p.data}
	default:
		return p
	}
	c.setPage(i, p)
	return p
}

func (c *fileContent) readAt(p []byte, off int64) int {
	if off >= c.size {
		return 0
	}
	p = p[:min(int64(len(p)), c.size-off)]
	for done := 0; done < len(p); {
		i := (off + int64(done)) / pageBytes
		from := (off + int64(done)) % pageBytes
		part := p[done:min(len(p), done+int(pageBytes-from))]
		if i < int64(len(c.pages)) && c.pages[i] != nil {
			copy(part, c.pages[i].data[from:])
		} else {
			clear(part)
		}
		done += len(part)
	}
	return len(p)
}

func (c *fileContent) writeAt(p []byte, off int64) {
	if len(p) == 0 {
		return
	}
	end := off + int64(len(p))
	c.growPageTable(pagesFor(end))
	for len(p) > 0 {
		n := copy(c.writablePage(int(off / pageBytes)).data[off%pageBytes:], p)
		p = p[n:]
		off += int64(n)
	}
	c.size = max(c.size, end)
}

// writableBytes returns how many of the n bytes at off can be written if at most freePages pages can be allocated.
func (c *fileContent) writableBytes(off, n, freePages int64) int64 {
	for i := off / pageBytes; i*pageBytes < off+n; i++ {
		if i < int64(len(c.pages)) && c.pages[i] != nil {
			continue
		}
		if freePages == 0 {
			return max(0, i*pageBytes-off)
		}
		freePages--
	}
	return n
}

func (c *fileContent) resize(size int64) {
	n := pagesFor(size)
	if n < len(c.pages) {
		c.unsharePageTable()
		c.markDirty(n, len(c.pages))
		for i := n; i < len(c.pages); i++ {
			c.setPage(i, nil)
		}
		c.pages = c.pages[:n]
	}
	c.growPageTable(n)
	if tail := size % pageBytes; size < c.size && tail > 0 && c.pages[n-1] != nil {
		clear(c.writablePage(n - 1).data[tail:])
	}
	c.size = size
}

func (c *fileContent) allocate(off, n int64) {
	c.growPageTable(pagesFor(off + n))
	for i := int(off / pageBytes); i < pagesFor(off+n); i++ {
		if c.pages[i] == nil {
			c.markDirty(i, i+1)
			c.setPage(i, zeroPage)
		}
	}
	c.size = max(c.size, off+n)
}

func (c *fileContent) freezeDirtyPages() {
	for _, p := range c.pages[min(c.lo, len(c.pages)):min(c.hi, len(c.pages))] {
		if p != nil && !p.frozen {
			p.frozen = true
		}
	}
	c.lo = 0
	c.hi = 0
}

// snapshot returns a copy-on-write copy of c.
func (c *fileContent) snapshot() fileContent {
	c.freezeDirtyPages()
	c.shared = true
	return *c
}

// copyDirtyPagesFrom simulates a sync: it copies the size and the dirty pages of src to c, and marks those pages
// clean.
func (c *fileContent) copyDirtyPagesFrom(src *fileContent) {
	lo := src.lo
	hi := min(src.hi, len(src.pages))
	src.freezeDirtyPages()
	if src.size != c.size {
		c.resize(src.size)
	}
	if lo < hi {
		c.unsharePageTable()
	}
	for i := lo; i < hi; i++ {
		c.setPage(i, src.pages[i])
	}
}

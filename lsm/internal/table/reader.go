package table

import (
	"fmt"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// A Reader reads records from a table, verifying the checksum of every block. It is safe for concurrent use.
type Reader struct {
	*TopIndex
	f      vfs.File
	index  *Index  // nil if index pages are read on demand
	filter *Filter // the table's Bloom filter; nil unless the Reader came from Open
}

// Reader returns a Reader for the table in f. If index is nil, index pages are read on demand. The caller keeps
// ownership of f and index, and must not close the Reader.
func (o *TopIndex) Reader(f vfs.File, index *Index) Reader {
	return Reader{TopIndex: o, f: f, index: index}
}

// WithFile returns a Reader that reads the same table through f. The caller must not close it.
func (r *Reader) WithFile(f vfs.File) Reader { return r.TopIndex.Reader(f, r.index) }

// Open opens the table that m describes, with index and filter in memory. The
// Reader owns f from then on; after an error f is still the caller's.
func Open(f vfs.File, m Meta) (*Reader, error) {
	o, err := ReadTopIndex(f, m, nil)
	if err != nil {
		return nil, err
	}
	r := &Reader{TopIndex: o, f: f}
	if r.filter, err = o.ReadFilter(f, FilterParts); err != nil {
		return nil, err
	}
	if r.index, err = o.ReadIndex(f); err != nil {
		r.filter.Free()
		return nil, err
	}
	return r, nil
}

// Close closes the file and frees the memory of a Reader returned by Open. The Reader and its iterators must not be
// used afterwards.
func (r *Reader) Close() error {
	r.filter.Free()
	r.index.Free()
	return r.f.Close()
}

// scratchBytes is the largest buffer that a Scratch retains. A larger buffer is released when a smaller block is
// read.
const scratchBytes = 256 << 10

// Scratch holds reusable buffers for one Get at a time. The zero value is ready to use. Once the buffers have grown
// to the size of a block, Get does not allocate.
type Scratch struct {
	stored, content []byte
	index           Index // most recently read index pages

	// A semaphore limits concurrent reads of large blocks. HoldLargeReadSlot makes Get keep its slot in that
	// semaphore until ReleaseLargeReadSlot is called. Set it if you copy the value after Get returns. This limits
	// how many goroutines hold large buffers while they wait to copy.
	HoldLargeReadSlot bool
	heldSlot          chan struct{} // the large-read semaphore if Get kept a slot in it, or nil
}

// ReleaseLargeReadSlot releases the semaphore slot that Get kept after reading a large block, if any. Call it
// before anything that may block.
//
// If the semaphore is full, the next Get may have to wait. The buffers of s are then dropped too, so that they do
// not take up memory during the wait.
func (s *Scratch) ReleaseLargeReadSlot() {
	if s.heldSlot == nil {
		return
	}
	if len(s.heldSlot) == cap(s.heldSlot) {
		s.stored = nil
		s.content = nil
	}
	<-s.heldSlot
	s.heldSlot = nil
}

func resize(b []byte, n int) []byte {
	if n > cap(b) || (cap(b) > scratchBytes && n <= scratchBytes) {
		return make([]byte, n, max(n, 2*defaultBlockBytes))
	}
	return b[:n]
}

// Get returns the record for (token, key). Its slices point into s and are valid until s is reused. Get does not
// consult the filter. Corruption is reported as a *base.CorruptError, never as a missing record.
func (r *Reader) Get(token uint64, key []byte, s *Scratch) (base.Record, bool, error) {
	if token < r.meta.MinToken || token > r.meta.MaxToken {
		return base.Record{}, false, nil
	}
	x := r.index
	if x == nil {
		lo, hi := r.pages.candidateBlocks(token)
		var err error
		if x, err = r.readPages(lo, hi, token, s); err != nil {
			return base.Record{}, false, err
		}
	}
	lo, hi := x.candidateBlocks(token)
	if hi < lo {
		return base.Record{}, false, nil
	}
	var b block
	loaded := -1
	for lo < hi {
		// Colliding keys can spread one token over several blocks. Search the blocks by their first records.
		mid := int(uint(lo+hi+1) >> 1)
		var err error
		if b, err = r.loadBlock(x, mid, s); err != nil {
			return base.Record{}, false, err
		}
		loaded = mid
		c, ok := b.compare(recordPos{}, token, key)
		switch {
		case !ok:
			return base.Record{}, false, r.malformedBlockError(x, mid)
		case c <= 0:
			lo = mid
		default:
			hi = mid - 1
		}
	}
	if loaded != lo {
		var err error
		if b, err = r.loadBlock(x, lo, s); err != nil {
			return base.Record{}, false, err
		}
	}
	var rec base.Record
	p, found, ok := b.search(token, key)
	if !ok || (found && !b.decodeRecord(p, r.actors, &rec)) {
		return base.Record{}, false, r.malformedBlockError(x, lo)
	}
	return rec, found, nil
}

// largeReadBytes is the on-disk block size from which a read must acquire the LargeReadSlots semaphore.
const largeReadBytes = 64 << 10

// loadBlock reads and decodes block i, using the buffers in s.
func (r *Reader) loadBlock(x *Index, i int, s *Scratch) (block, error) {
	from := x.offset[i]
	to := x.offset[i+1]
	if to-from >= largeReadBytes && r.shared != nil && r.shared.LargeReadSlots != nil {
		s.ReleaseLargeReadSlot()
		slots := r.shared.LargeReadSlots
		slots <- struct{}{}
		if s.HoldLargeReadSlot {
			s.heldSlot = slots
		} else {
			defer func() { <-slots }()
		}
	}
	s.stored = resize(s.stored, int(to-from)) // at most maxStoredBytes, and within the file
	if r.readAround != nil {
		r.readAround.maybeReadAround(r.f, from)
	}
	if err := ReadAt(r.f, r.name, s.stored, int64(from)); err != nil {
		return block{}, err
	}
	return r.decodeBlock(x, i, s.stored, s)
}

// decodeBlock verifies, decompresses and parses block i.
func (r *Reader) decodeBlock(x *Index, i int, stored []byte, s *Scratch) (block, error) {
	off := int64(x.offset[i])
	n := len(stored) - 4
	if want, found := blockChecksums(r.meta.ID, x.offset[i], stored); want != found && defences.VerifiedBlocks.On() {
		return block{}, base.Corrupt(r.name, off, want, found)
	}
	kind := stored[n-1]
	content, memory, known, ok := decompress(stored[:n-1], kind, s.content)
	s.content = memory
	switch {
	case !known:
		return block{}, fmt.Errorf("%w: %s has compression %d at offset %d", base.ErrIncompatible, r.name, kind, off)
	case !ok:
		return block{}, r.malformedBlockError(x, i)
	}
	b, ok := parseBlock(content, x.first[i])
	if !ok || b.slot(0) != 0 {
		return block{}, r.malformedBlockError(x, i)
	}
	return b, nil
}

// malformedBlockError returns the error for a block that has a valid checksum but cannot be decoded.
func (r *Reader) malformedBlockError(x *Index, i int) error {
	return base.Corrupt(r.name, int64(x.offset[i]), "a block of records", "something else")
}

// readAroundBytes is the size and alignment of the region that is prefetched around a block.
const readAroundBytes = 512 << 10

// A readAroundTracker loads a whole region of a file into the page cache when a block in it is first read. Tables
// that fit in memory then warm up at the disk's sequential speed instead of block by block. No region is requested
// twice, so the total cost is at most one read of the file.
type readAroundTracker struct {
	allowed   func() bool
	requested base.Bits // the regions that have already been prefetched
}

func newReadAroundTracker(bytes uint64, allowed func() bool) *readAroundTracker {
	return &readAroundTracker{allowed, base.NewBits(bytes / readAroundBytes)}
}

// maybeReadAround prefetches the region that contains off, if that is allowed and has not been done yet.
func (a *readAroundTracker) maybeReadAround(f vfs.File, off uint64) {
	chunk := off / readAroundBytes
	if a.requested.Has(chunk) || !a.allowed() || !a.requested.Add(chunk) {
		return
	}
	f.ReadAhead(int64(chunk*readAroundBytes), readAroundBytes)
}

const (
	// blocksPerRun is the number of consecutive blocks that IterUnvisitedNearbyBlocks reads.
	blocksPerRun = 8
	// maxRunBytes is the most that IterUnvisitedNearbyBlocks reads. Large blocks gain nothing from being read
	// together.
	maxRunBytes = 64 << 10
)

// IterUnvisitedNearbyBlocks returns an iterator over a few consecutive blocks around token, for warming the cache
// with one read. It returns nil if those blocks were returned before or are too large, or if the index is not in
// memory.
func (r *Reader) IterUnvisitedNearbyBlocks(token uint64) *Iter {
	if r.index == nil {
		return nil
	}
	_, i := r.index.candidateBlocks(token)
	if i < 0 || !r.index.visitedRuns.Add(uint64(i/blocksPerRun)) {
		return nil
	}
	first := i - i%blocksPerRun
	end := min(first+blocksPerRun, len(r.index.first))
	if r.index.offset[end]-r.index.offset[first] > maxRunBytes {
		return nil
	}
	return &Iter{r: *r, x: r.index, hi: r.meta.MaxToken, next: first, windowEnd: first, end: end, readSize: maxRunBytes}
}

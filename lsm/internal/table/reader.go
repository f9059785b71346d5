package table

import (
	"fmt"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/vfs"
)

// A Reader reads the blocks of a table with ReadAt; nothing it gives out is
// unverified. It is safe for concurrent use.
type Reader struct {
	*Outline
	f      vfs.File
	index  *Index  // nil: it is read by the page
	filter *Filter // of Open; else nil
}

// Reader reads the table from a file, with its index if that is in memory, else nil. Both stay
// the caller's, who does not close the Reader.
func (o *Outline) Reader(f vfs.File, index *Index) Reader {
	return Reader{Outline: o, f: f, index: index}
}

// Open opens the table that m describes, with index and filter in memory. The
// Reader owns f from then on; after an error f is still the caller's.
func Open(f vfs.File, m Meta) (*Reader, error) {
	o, err := ReadOutline(f, m, nil)
	if err != nil {
		return nil, err
	}
	r := &Reader{Outline: o, f: f}
	if r.filter, err = o.ReadFilter(f, WholeFilter); err != nil {
		return nil, err
	}
	if r.index, err = o.ReadIndex(f); err != nil {
		r.filter.Free()
		return nil, err
	}
	return r, nil
}

// Close closes the file of a Reader that Open gave, and frees its memory. Nobody may use
// it any more, nor an Iter of it.
func (r *Reader) Close() error {
	r.filter.Free()
	r.index.Free()
	return r.f.Close()
}

// scratchBytes is what a Scratch keeps; memory of a larger block is let go when
// the next smaller one is read.
const scratchBytes = 256 << 10

// Scratch is the memory of a Get. The zero value is ready; one Get uses it at a
// time. Once it has grown to the size of a block, Get does not allocate.
type Scratch struct {
	stored, content []byte
	index           Index // the pages that were read last

	// KeepsPlace has a Get keep its place in Shared.Large until Leave, for a caller that goes on to
	// copy the value. Many of those could else be held up at once, each with a large block.
	KeepsPlace bool
	heldSlot   chan struct{} // the one that it has, or nil
}

// Leave gives up the place that a Get has kept, if any. It must precede anything that may wait. While
// others wait for places, the next Get does not find a large buffer here.
func (s *Scratch) Leave() {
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

// Get gives the record of (token, key). Its slices lie in the Scratch and are
// valid until that is used again. It does not ask the filter.
// Damage is a *base.CorruptError, never an absent record.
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
	for lo < hi { // chosen keys only: a token that goes on over blocks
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

// largeReadBytes is the stored size from which a block needs a place in Shared.Large.
const largeReadBytes = 64 << 10

// loadBlock reads block i into the Scratch.
func (r *Reader) loadBlock(x *Index, i int, s *Scratch) (block, error) {
	from := x.offset[i]
	to := x.offset[i+1]
	if to-from >= largeReadBytes && r.shared != nil && r.shared.Large != nil {
		s.Leave()
		slots := r.shared.Large
		slots <- struct{}{}
		if s.KeepsPlace {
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
	if want, found := checksums(r.meta.ID, x.offset[i], stored); want != found && defences.BlockChecksum {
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

// malformedBlockError says that block i passes its checksum and still is no block of
// records.
func (r *Reader) malformedBlockError(x *Index, i int) error {
	return base.Corrupt(r.name, int64(x.offset[i]), "a block of records", "something else")
}

// readAroundBytes is the size of what is read around a block, and its alignment.
const readAroundBytes = 512 << 10

// readAroundTracker brings what surrounds a block into the page cache when the block is the
// first that is read there: a set of tables that fits in memory then warms up at the
// rate at which the disk reads in sequence, instead of that of single blocks. Nothing
// is asked for twice, so that it costs no more than to read the file once.
type readAroundTracker struct {
	allowed   func() bool
	requested base.Bits // a bit for each readAroundBytes of the file
}

func newReadAroundTracker(bytes uint64, allowed func() bool) *readAroundTracker {
	return &readAroundTracker{allowed, base.NewBits(bytes / readAroundBytes)}
}

// maybeReadAround is called before what lies at off is read.
func (a *readAroundTracker) maybeReadAround(f vfs.File, off uint64) {
	chunk := off / readAroundBytes
	if a.requested.Has(chunk) || !a.allowed() || !a.requested.Add(chunk) {
		return
	}
	f.ReadAhead(int64(chunk*readAroundBytes), readAroundBytes)
}

const (
	// A stretch is so many blocks in a row.
	blocksPerRun = 8
	// maxRunBytes keeps out stretches with large records, which gain nothing by being
	// read together.
	maxRunBytes = 64 << 10
)

// Stretch iterates over the few blocks around a token, with one read. It gives each stretch
// once, and nil after that, or if the index is not in memory.
func (r *Reader) Stretch(token uint64) *Iter {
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

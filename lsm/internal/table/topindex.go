package table

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/lsm/vfs"
)

// A TopIndex is the minimum that must be in memory to read a table: its section offsets and a top-level index over
// the pages of its block index. It holds no open file and is safe for concurrent use.
type TopIndex struct {
	name           string
	meta           Meta
	foot           footer
	actors         []uint64
	blocks         int
	pages          indexPages
	shared         *SharedReadState                // may be nil
	readAround     *readAroundTracker              // preloads the file around each block read; nil if disabled
	lastLargeBlock atomic.Pointer[cachedLastToken] // most recent large block that an iterator read
	lastScan       scanPosition
}

// SharedReadState holds the settings and counters that all tables of a tree share.
type SharedReadState struct {
	// AllowReadahead reports whether the first Get in a region of a file should load the whole region into the page
	// cache. A nil function disables readahead.
	AllowReadahead func() bool
	// LargeReadSlots is a semaphore that limits the number of Gets reading large blocks at once. Nil means no limit.
	LargeReadSlots chan struct{}
	// PageReads counts the index pages read from files.
	PageReads atomic.Uint64
}

// ReadTopIndex loads a table's section offsets and top-level index, and checks that the file matches m. It makes one
// pass over the block index. shared may be nil.
func ReadTopIndex(f vfs.File, m Meta, shared *SharedReadState) (*TopIndex, error) {
	found, actors, foot, err := readMeta(f, m.ID)
	if err != nil {
		return nil, err
	}
	o := &TopIndex{name: base.TableName(m.ID), meta: m, foot: foot, actors: actors, shared: shared}
	if found != m {
		return nil, base.Corrupt(o.name, int64(foot.properties),
			fmt.Sprintf("the table of the manifest, %+v", m), fmt.Sprintf("%+v", found))
	}
	b, err := readSection(f, m.ID, foot.index, foot.properties)
	if err != nil {
		return nil, err
	}
	defer offheap.Free(b)
	var ok bool
	if o.pages, o.blocks, ok = splitIndexIntoPages(b, m.ID, foot); !ok || (m.Count == 0) != (o.blocks == 0) {
		return nil, o.malformedIndexError()
	}
	if shared != nil && shared.AllowReadahead != nil {
		o.readAround = newReadAroundTracker(m.Bytes, shared.AllowReadahead)
	}
	return o, nil
}

// readMeta reads a table's Meta, actor dictionary and footer from its file. It does not check the other sections;
// Verify does.
func readMeta(f vfs.File, id uint64) (Meta, []uint64, footer, error) {
	foot, err := readFooter(f, id)
	if err != nil {
		return Meta{}, nil, footer{}, err
	}
	b, err := readSection(f, id, foot.properties, foot.at)
	if err != nil {
		return Meta{}, nil, footer{}, err
	}
	defer offheap.Free(b)
	m, actors, ok := decodeProperties(b)
	if !ok || m.ID != id {
		return Meta{}, nil, footer{}, base.Corrupt(base.TableName(id), int64(foot.properties),
			fmt.Sprintf("properties of table %d", id), "something else")
	}
	m.Bytes = foot.at + footerBytes
	m.Hash = foot.hash
	return m, actors, foot, nil
}

// ReadFilter reads and verifies the whole Bloom filter, but keeps only the given number of leading parts in memory
// (see FilterParts). The caller must free the result.
func (o *TopIndex) ReadFilter(f vfs.File, parts int) (*Filter, error) {
	b, err := readSection(f, o.meta.ID, o.foot.filter, o.foot.index)
	if err != nil {
		return nil, err
	}
	defer offheap.Free(b)
	switch filter, known, ok := decodeFilter(b, parts); {
	case !known:
		return nil, fmt.Errorf("%w: %s has filter scheme %d", base.ErrIncompatible, o.name, b[0])
	case !ok:
		return nil, base.Corrupt(o.name, int64(o.foot.filter), "a filter", "something else")
	default:
		return &filter, nil
	}
}

// ReadIndex reads the whole block index. The caller must free the result.
func (o *TopIndex) ReadIndex(f vfs.File) (*Index, error) {
	b, err := readSection(f, o.meta.ID, o.foot.index, o.foot.properties)
	if err != nil {
		return nil, err
	}
	defer offheap.Free(b)
	x, ok := decodeIndex(b, o.foot.filter)
	if !ok {
		return nil, o.malformedIndexError()
	}
	x.visitedRuns = base.NewBits(uint64(len(x.first) / blocksPerRun))
	return &x, nil
}

func (o *TopIndex) malformedIndexError() error {
	return base.Corrupt(o.name, int64(o.foot.index), "an index of blocks that end at the filter", "something else")
}

// Meta returns the table's metadata.
func (o *TopIndex) Meta() Meta { return o.meta }

// LargestBlockBytes returns the size on disk of the table's largest block.
func (o *TopIndex) LargestBlockBytes() uint64 { return o.pages.largestBlock }

// topIndexBaseBytes is the approximate heap size of a TopIndex, excluding its slices.
const topIndexBaseBytes = 512

// Bytes returns the approximate memory usage of o.
func (o *TopIndex) Bytes() int64 {
	return int64(topIndexBaseBytes + 8*len(o.actors) + pageEntryBytes*len(o.pages.offset))
}

// FilterBytes returns the memory needed for the result of ReadFilter.
func (o *TopIndex) FilterBytes(parts int) int64 {
	words := max(int(o.foot.index-o.foot.filter)-filterHeadBytes-4, 0) / 8
	return int64(offheap.AllocationSize(8 * filterWordsInMemory(words, parts)))
}

// IndexBytes returns the memory needed for the result of ReadIndex.
func (o *TopIndex) IndexBytes() int64 {
	return int64(offheap.AllocationSize(indexBytes(o.blocks)) + o.blocks/blocksPerRun/8)
}

// A block index that is not in memory is read one page at a time. Pages are not part of the file format.
// ReadTopIndex verifies the whole index, splits it into pages, and keeps a checksum for each page in memory.

const (
	// pageBlocks is the number of block entries in an index page, which takes about 2 KiB.
	pageBlocks = 256
	// pageEntryBytes is the memory that the top-level index uses per page.
	pageEntryBytes = 24
)

// indexPages is the top-level index over the pages of a block index. The embedded Index treats each page as one
// block.
type indexPages struct {
	Index
	at  []uint32 // offset of each page in the index section, then the end of the last page
	sum []uint32
	// largestBlock is the size on disk of the table's largest block.
	largestBlock uint64
}

// splitIndexIntoPages builds the top-level index for an index section and returns the number of blocks.
func splitIndexIntoPages(section []byte, id uint64, foot footer) (p indexPages, blocks int, ok bool) {
	blocks, entries, ok := decodeBlockCount(section)
	if !ok {
		return p, 0, false
	}
	n := (blocks + pageBlocks - 1) / pageBlocks
	p.first = make([]uint64, n)
	p.offset = make([]uint64, n+1)
	p.at = make([]uint32, n+1)
	p.sum = make([]uint32, n)
	e := indexEntry{end: base.HeaderBytes}
	for i := range blocks {
		at := len(section) - len(entries)
		if entries, ok = e.next(entries); !ok {
			return p, 0, false
		}
		p.largestBlock = max(p.largestBlock, e.end-e.offset)
		if page := i / pageBlocks; i%pageBlocks == 0 {
			p.first[page] = e.first
			p.offset[page] = e.offset
			p.at[page] = uint32(at)
		}
	}
	p.offset[n] = e.end
	p.at[n] = uint32(len(section))
	for i := range p.sum {
		p.sum[i] = base.Checksum(id, int64(foot.index)+int64(p.at[i]), section[p.at[i]:p.at[i+1]])
	}
	return p, blocks, len(entries) == 0 && e.end == foot.filter
}

// readPages reads the index pages lo through hi, omitting blocks that start above the token upTo. The returned
// index is stored in s.
func (r *Reader) readPages(lo, hi int, upTo uint64, s *Scratch) (*Index, error) {
	p := &r.pages
	x := &s.index
	x.first = x.first[:0]
	x.offset = append(x.offset[:0], p.offset[lo])
	for i := lo; i <= hi; i++ {
		off := int64(r.foot.index) + int64(p.at[i])
		s.stored = resize(s.stored, int(p.at[i+1]-p.at[i]))
		if r.shared != nil {
			r.shared.PageReads.Add(1)
		}
		if err := ReadAt(r.f, r.name, s.stored, off); err != nil {
			return nil, err
		}
		if found := base.Checksum(r.meta.ID, off, s.stored); found != p.sum[i] {
			return nil, base.Corrupt(r.name, off, p.sum[i], found)
		}
		delta, _ := binary.Uvarint(s.stored)
		e := indexEntry{first: p.first[i] - delta, end: p.offset[i]}
		for b, ok := s.stored, true; len(b) > 0; {
			if b, ok = e.next(b); !ok {
				return nil, r.malformedIndexError()
			}
			if e.first > upTo {
				return x, nil
			}
			x.first = append(x.first, e.first)
			x.offset = append(x.offset, e.end)
		}
	}
	return x, nil
}

package table

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/lsm/vfs"
)

// An Outline is the least that has to be in memory to read a table: where its sections are, and
// the pages of its index. It holds no file. It is safe for concurrent use.
type Outline struct {
	name           string
	meta           Meta
	foot           footer
	actors         []uint64
	blocks         int
	pages          indexPages
	shared         *Shared                  // nil: none
	readAround     *readAroundTracker       // nil: nothing is read around blocks
	lastLargeBlock atomic.Pointer[blockEnd] // of the last large block that an iterator read
}

// Shared is what the tables of a tree have in common.
type Shared struct {
	// Around says whether the first Get that reads in a stretch of a file is to bring all of
	// that into the page cache. Nil is never.
	Around func() bool
	// Large has a place for each Get that may read a large block at one time. Nil is no bound.
	Large chan struct{}
	// PageReads counts the pages of indexes that were read.
	PageReads atomic.Uint64
}

// ReadOutline reads the outline of the table that m describes, with which the file must agree.
// That takes one pass over the index. shared may be nil.
func ReadOutline(f vfs.File, m Meta, shared *Shared) (*Outline, error) {
	found, actors, foot, err := readMeta(f, m.ID)
	if err != nil {
		return nil, err
	}
	o := &Outline{name: base.TableName(m.ID), meta: m, foot: foot, actors: actors, shared: shared}
	if found != m {
		return nil, base.Corrupt(o.name, int64(foot.properties), fmt.Sprintf("the table of the manifest, %+v", m), fmt.Sprintf("%+v", found))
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
	if shared != nil && shared.Around != nil {
		o.readAround = newReadAroundTracker(m.Bytes, shared.Around)
	}
	return o, nil
}

// readMeta gives the Meta of the table with file number id from the file alone.
// It reads only the properties; Verify checks the rest.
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
		return Meta{}, nil, footer{}, base.Corrupt(base.TableName(id), int64(foot.properties), fmt.Sprintf("properties of table %d", id), "something else")
	}
	m.Bytes = foot.at + footerBytes
	m.Hash = foot.hash
	return m, actors, foot, nil
}

// ReadFilter reads and verifies the whole filter, and gives some shares of it, for the caller to free.
func (o *Outline) ReadFilter(f vfs.File, shares int) (*Filter, error) {
	b, err := readSection(f, o.meta.ID, o.foot.filter, o.foot.index)
	if err != nil {
		return nil, err
	}
	defer offheap.Free(b)
	switch filter, known, ok := decodeFilter(b, shares); {
	case !known:
		return nil, fmt.Errorf("%w: %s has filter scheme %d", base.ErrIncompatible, o.name, b[0])
	case !ok:
		return nil, base.Corrupt(o.name, int64(o.foot.filter), "a filter", "something else")
	default:
		return &filter, nil
	}
}

// ReadIndex reads the whole index, for the caller to free.
func (o *Outline) ReadIndex(f vfs.File) (*Index, error) {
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

func (o *Outline) malformedIndexError() error {
	return base.Corrupt(o.name, int64(o.foot.index), "an index of blocks that end at the filter", "something else")
}

// Meta describes the table.
func (o *Outline) Meta() Meta { return o.meta }

// outlineBytes is about what an Outline takes on the Go heap beside its lists.
const outlineBytes = 512

// Bytes is the memory of the outline itself.
func (o *Outline) Bytes() int64 {
	return int64(outlineBytes + 8*len(o.actors) + pageEntryBytes*len(o.pages.offset))
}

// FilterBytes is the memory of what ReadFilter gives.
func (o *Outline) FilterBytes(shares int) int64 {
	words := max(int(o.foot.index-o.foot.filter)-filterHeadBytes-4, 0) / 8
	return int64(offheap.Size(8 * residentWords(words, shares)))
}

// IndexBytes is the memory of what ReadIndex gives.
func (o *Outline) IndexBytes() int64 {
	return int64(offheap.Size(indexBytes(o.blocks)) + o.blocks/blocksPerRun/8)
}

// An index that is not in memory is read by the page. Pages are not in the file's format: they
// are cut when the outline is read. The whole index is verified then, and each page gets a
// checksum of its own, which stays in memory.

const (
	// pageBlocks is how many blocks a page has the entries of, in about 2 KiB.
	pageBlocks = 256
	// pageEntryBytes is the memory that a page takes in the outline.
	pageEntryBytes = 24
)

// indexPages lists the pages of an index. Its Index takes each for one block.
type indexPages struct {
	Index
	at  []uint32 // where each begins in the index section, and where the last ends
	sum []uint32
}

// splitIndexIntoPages makes the list for an index section, and counts its blocks.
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
		if page := i / pageBlocks; i%pageBlocks == 0 {
			p.first[page], p.offset[page], p.at[page] = e.first, e.offset, uint32(at)
		}
	}
	p.offset[n], p.at[n] = e.end, uint32(len(section))
	for i := range p.sum {
		p.sum[i] = base.Checksum(id, int64(foot.index)+int64(p.at[i]), section[p.at[i]:p.at[i+1]])
	}
	return p, blocks, len(entries) == 0 && e.end == foot.filter
}

// readPages gives the index of pages lo to hi, both included, without the blocks that begin
// above a token. It lies in the Scratch.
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

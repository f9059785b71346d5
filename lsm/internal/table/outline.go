package table

import (
	"fmt"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/offheap"
	"example.com/kvstore/lsm/vfs"
)

// An Outline is the least that has to be in memory to read a table: where its sections are, and
// the pages of its index. It holds no file. It is safe for concurrent use.
type Outline struct {
	name   string
	meta   Meta
	foot   footer
	actors []uint64
	blocks int
	pages  pages
	shared *Shared                  // nil: none
	around *around                  // nil: nothing is read around blocks
	large  atomic.Pointer[blockEnd] // of the last large block that an iterator read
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
	if o.pages, o.blocks, ok = cutPages(b, m.ID, foot); !ok || (m.Count == 0) != (o.blocks == 0) {
		return nil, o.malformedIndex()
	}
	if shared != nil && shared.Around != nil {
		o.around = newAround(m.Bytes, shared.Around)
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
	m.Bytes, m.Hash = foot.at+footerBytes, foot.hash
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
		return nil, o.malformedIndex()
	}
	x.given = base.NewBits(uint64(len(x.first) / stretchBlocks))
	return &x, nil
}

func (o *Outline) malformedIndex() error {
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
	return int64(offheap.Size(8 * keptWords(words, shares)))
}

// IndexBytes is the memory of what ReadIndex gives.
func (o *Outline) IndexBytes() int64 {
	return int64(offheap.Size(indexBytes(o.blocks)) + o.blocks/stretchBlocks/8)
}

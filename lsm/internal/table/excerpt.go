package table

import (
	"encoding/binary"
	"errors"
	"iter"
	"slices"

	"example.com/kvstore/lsm/internal/base"
)

// An excerpt is a stretch of a table's blocks as they are stored, with what it takes to read them
// elsewhere:
//
//	file u64 | offset u64 | actors u32 | blocks u32 | actor u64[] | (first token u64 | size u32)[] | stored blocks
//
// File and offset are those that the checksums of the blocks cover.
const (
	excerptHeadBytes  = 24
	excerptEntryBytes = 12

	// minExcerptBlocks is the fewest blocks that are worth an excerpt. The first and the last mostly have
	// other tokens too, and are then coded anew.
	minExcerptBlocks = 4
)

// ErrExcerpt says that bytes are no excerpt, or a damaged one.
var ErrExcerpt = errors.New("table: malformed blocks")

// AppendExcerpt appends the blocks with the tokens from lo to end. That is hi, or less if the blocks
// would else take more than limit bytes. If too few blocks fit, it appends nothing.
func (r *Reader) AppendExcerpt(dst []byte, lo, hi uint64, limit int) (_ []byte, end uint64, err error) {
	it := r.Iter(lo, hi)
	defer it.Close()
	var (
		entries  []byte
		from, to uint64 // offsets in the file
	)
	for end = hi; it.err == nil && (it.next < it.end || it.page < it.endPage); {
		if it.next >= it.end {
			it.loadPage()
			continue
		}
		first, offset, after := it.x.first[it.next], it.x.offset[it.next], it.x.offset[it.next+1]
		if len(entries) == 0 {
			from = offset
			to = offset
		}
		if after-from > uint64(limit) {
			if first <= lo {
				return dst, hi, nil
			}
			end = first - 1
			break
		}
		entries = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint64(entries, first), uint32(after-offset))
		to = after
		it.next++
	}
	blocks := len(entries) / excerptEntryBytes
	size := int(to - from)
	if it.err != nil || blocks < minExcerptBlocks || 8*len(r.actors) > size/4 {
		return dst, hi, it.err
	}

	b := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(dst, r.meta.ID), from)
	b = binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint32(b, uint32(len(r.actors))), uint32(blocks))
	for _, actor := range r.actors {
		b = binary.LittleEndian.AppendUint64(b, actor)
	}
	b = slices.Grow(append(b, entries...), size)
	stored := b[len(b) : len(b)+size]
	if err := ReadAt(r.f, r.name, stored, int64(from)); err != nil {
		return dst, hi, err
	}
	for ; len(entries) > 0; entries = entries[excerptEntryBytes:] { // damage is to be noticed where it is
		n := binary.LittleEndian.Uint32(entries[8:])
		if want, found := checksums(r.meta.ID, from, stored[:n]); want != found {
			return dst, hi, base.Corrupt(r.name, int64(from), want, found)
		}
		stored = stored[n:]
		from = from + uint64(n)
	}
	return b[:len(b)+size], end, nil
}

// checksums gives the checksum that a stored block should have, and the one that it has.
func checksums(file, offset uint64, stored []byte) (want, found uint32) {
	n := len(stored) - 4
	return base.Checksum(file, int64(offset), stored[:n]), binary.LittleEndian.Uint32(stored[n:])
}

// An Excerpt is what AppendExcerpt made. It aliases those bytes.
type Excerpt struct {
	file, offset    uint64
	actors          []uint64
	entries, stored []byte
}

// CutExcerpt decodes the excerpt at the beginning of b, and gives the rest.
func CutExcerpt(b []byte) (e *Excerpt, rest []byte, err error) {
	if len(b) < excerptHeadBytes {
		return nil, nil, ErrExcerpt
	}
	e = &Excerpt{file: binary.LittleEndian.Uint64(b), offset: binary.LittleEndian.Uint64(b[8:])}
	actors := uint64(binary.LittleEndian.Uint32(b[16:]))
	blocks := uint64(binary.LittleEndian.Uint32(b[20:]))
	b = b[excerptHeadBytes:]
	if actors > maxActors || 8*actors+excerptEntryBytes*blocks > uint64(len(b)) {
		return nil, nil, ErrExcerpt
	}
	e.actors = make([]uint64, actors)
	for i := range e.actors {
		e.actors[i], b = binary.LittleEndian.Uint64(b), b[8:]
	}
	e.entries = b[:excerptEntryBytes*blocks]
	b = b[excerptEntryBytes*blocks:]
	size := uint64(0)
	for entry := range slices.Chunk(e.entries, excerptEntryBytes) {
		n := uint64(binary.LittleEndian.Uint32(entry[8:]))
		if n <= blockTrailerBytes || n > maxStoredBytes {
			return nil, nil, ErrExcerpt
		}
		size += n
	}
	if size > uint64(len(b)) {
		return nil, nil, ErrExcerpt
	}
	e.stored = b[:size]
	return e, b[size:], nil
}

// A Block is one of an excerpt, verified and decoded.
type Block struct {
	// Records ascend by token and key. A caller may cut some off at either end, but changes none.
	Records []base.Record

	excerpt *Excerpt
	all     []base.Record
	stored  []byte // without its checksum
	memory  []byte // for decompression
}

// Blocks decodes one block after the other into b.
func (e *Excerpt) Blocks(b *Block) iter.Seq2[*Block, error] {
	return func(yield func(*Block, error) bool) {
		stored := e.stored
		offset := e.offset
		for entry := range slices.Chunk(e.entries, excerptEntryBytes) {
			first := binary.LittleEndian.Uint64(entry)
			n := binary.LittleEndian.Uint32(entry[8:])
			b.excerpt = e
			b.stored = stored[:n-4]
			if want, found := checksums(e.file, offset, stored[:n]); want != found || !b.decode(first) {
				yield(nil, ErrExcerpt)
				return
			}
			if !yield(b, nil) {
				return
			}
			stored = stored[n:]
			offset = offset + uint64(n)
		}
	}
}

// decode reports whether the stored bytes are a block that begins with the token first.
func (b *Block) decode(first uint64) bool {
	n := len(b.stored) - 1
	content, memory, _, ok := decompress(b.stored[:n], b.stored[n], b.memory)
	b.memory = memory
	if !ok {
		return false
	}
	parsed, ok := parseBlock(content, first)
	if !ok {
		return false
	}
	b.all = slices.Grow(b.all[:0], parsed.n)[:parsed.n]
	for p := (recordPos{}); p.i < parsed.n; p = parsed.next(p) {
		r := &b.all[p.i]
		if !parsed.decodeRecord(p, b.excerpt.actors, r) || (p.i > 0 && r.Compare(b.all[p.i-1].Token, b.all[p.i-1].Key) <= 0) {
			return false
		}
	}
	b.Records = b.all
	return b.all[0].Token == first
}

// Adopts reports whether the table can take the blocks of e as they are. They name actors by their
// numbers, which the table must give to the same actors. It does so as far as it still can.
func (w *Writer) Adopts(e *Excerpt) bool {
	if w.lastExcerpt != e {
		w.lastExcerpt, w.adopted = e, w.actors.adoptNumbering(e.actors)
	}
	return w.adopted
}

// AddBlock is Add for each record of b, of which there is at least one. If that is all of the block,
// it is stored as it is.
func (w *Writer) AddBlock(b *Block) error {
	if !w.Adopts(b.excerpt) || len(b.Records) < len(b.all) {
		for i := range b.Records {
			if err := w.Add(&b.Records[i]); err != nil {
				return err
			}
		}
		return nil
	}
	if err := w.validateNext(&b.all[0]); err != nil {
		return err
	}
	if w.block.len() > 0 {
		w.endBlock()
	}
	for i := range b.all {
		w.noteRecord(&b.all[i])
	}
	w.lastKey = append(w.lastKey[:0], b.all[len(b.all)-1].Key...)
	n := len(b.stored) - 1
	w.appendBlock(b.all[0].Token, b.stored[:n], b.stored[n])
	return w.err
}

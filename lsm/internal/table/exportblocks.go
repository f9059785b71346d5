package table

import (
	"encoding/binary"
	"errors"
	"iter"
	"slices"

	"example.com/kvstore/lsm/internal/base"
)

// Consecutive blocks of a table can be exported in their on-disk form, with the metadata that another node needs to
// read them. The encoding is:
//
//	file u64 | offset u64 | actors u32 | blocks u32 | actor u64[] | (first token u64 | size u32)[] | stored blocks
//
// The file number and offset are needed to verify the blocks' checksums.
const (
	exportHeaderBytes = 24
	exportEntryBytes  = 12

	// minExportedBlocks is the smallest number of blocks worth sending in on-disk form. The first and last blocks
	// usually contain tokens outside the range and must be re-encoded anyway.
	minExportedBlocks = 4
)

// ErrMalformedBlocks is returned if exported blocks are malformed or corrupt.
var ErrMalformedBlocks = errors.New("table: malformed blocks")

// ExportBlocks appends to dst the on-disk blocks that cover the tokens in [lo, hi], and returns the last token
// covered. That token is below hi if the blocks would otherwise exceed limit bytes. If there are too few blocks to
// be worth exporting, it appends nothing and returns hi.
func (r *Reader) ExportBlocks(dst []byte, lo, hi uint64, limit int) (_ []byte, end uint64, err error) {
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
		first := it.x.first[it.next]
		offset := it.x.offset[it.next]
		after := it.x.offset[it.next+1]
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
	blocks := len(entries) / exportEntryBytes
	size := int(to - from)
	if it.err != nil || blocks < minExportedBlocks || 8*len(r.actors) > size/4 {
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
	for ; len(entries) > 0; entries = entries[exportEntryBytes:] {
		// Verify before sending, so that corruption is detected on the node that has it.
		n := binary.LittleEndian.Uint32(entries[8:])
		if want, found := blockChecksums(r.meta.ID, from, stored[:n]); want != found {
			return dst, hi, base.Corrupt(r.name, int64(from), want, found)
		}
		stored = stored[n:]
		from += uint64(n)
	}
	return b[:len(b)+size], end, nil
}

// blockChecksums returns the computed and the stored checksum of an on-disk block.
func blockChecksums(file, offset uint64, stored []byte) (want, found uint32) {
	n := len(stored) - 4
	return base.Checksum(file, int64(offset), stored[:n]), binary.LittleEndian.Uint32(stored[n:])
}

// ExportedBlocks holds consecutive on-disk blocks that ExportBlocks copied from another table. It aliases the bytes
// that it was decoded from.
type ExportedBlocks struct {
	file, offset    uint64
	actors          []uint64
	entries, stored []byte
}

// Actors returns the actor dictionary of the blocks' table.
func (e *ExportedBlocks) Actors() []uint64 { return e.actors }

// DecodeExportedBlocks decodes the output of one ExportBlocks call at the start of b, and returns the remaining
// bytes.
func DecodeExportedBlocks(b []byte) (e *ExportedBlocks, rest []byte, err error) {
	if len(b) < exportHeaderBytes {
		return nil, nil, ErrMalformedBlocks
	}
	e = &ExportedBlocks{file: binary.LittleEndian.Uint64(b), offset: binary.LittleEndian.Uint64(b[8:])}
	actors := uint64(binary.LittleEndian.Uint32(b[16:]))
	blocks := uint64(binary.LittleEndian.Uint32(b[20:]))
	b = b[exportHeaderBytes:]
	if actors > maxActors || 8*actors+exportEntryBytes*blocks > uint64(len(b)) {
		return nil, nil, ErrMalformedBlocks
	}
	e.actors = make([]uint64, actors)
	for i := range e.actors {
		e.actors[i] = binary.LittleEndian.Uint64(b)
		b = b[8:]
	}
	e.entries = b[:exportEntryBytes*blocks]
	b = b[exportEntryBytes*blocks:]
	size := uint64(0)
	for entry := range slices.Chunk(e.entries, exportEntryBytes) {
		n := uint64(binary.LittleEndian.Uint32(entry[8:]))
		if n <= blockTrailerBytes || n > maxStoredBytes {
			return nil, nil, ErrMalformedBlocks
		}
		size += n
	}
	if size > uint64(len(b)) {
		return nil, nil, ErrMalformedBlocks
	}
	e.stored = b[:size]
	return e, b[size:], nil
}

// A Block is an exported table block that has been verified and decoded.
type Block struct {
	// Records is sorted by token and key. The caller may trim the slice at either end, but must not modify the
	// records.
	Records []base.Record

	source *ExportedBlocks
	all    []base.Record
	stored []byte // on-disk bytes, without the checksum
	memory []byte // decompression buffer
}

// Blocks returns an iterator that decodes each block in turn, reusing b.
func (e *ExportedBlocks) Blocks(b *Block) iter.Seq2[*Block, error] {
	return func(yield func(*Block, error) bool) {
		stored := e.stored
		offset := e.offset
		for entry := range slices.Chunk(e.entries, exportEntryBytes) {
			first := binary.LittleEndian.Uint64(entry)
			n := binary.LittleEndian.Uint32(entry[8:])
			b.source = e
			b.stored = stored[:n-4]
			if want, found := blockChecksums(e.file, offset, stored[:n]); want != found || !b.decode(first) {
				yield(nil, ErrMalformedBlocks)
				return
			}
			if !yield(b, nil) {
				return
			}
			stored = stored[n:]
			offset += uint64(n)
		}
	}
}

// decode decodes b.stored and reports whether it is a valid block that starts with firstToken.
func (b *Block) decode(firstToken uint64) bool {
	n := len(b.stored) - 1
	content, memory, _, ok := decompress(b.stored[:n], b.stored[n], b.memory)
	b.memory = memory
	if !ok {
		return false
	}
	parsed, ok := parseBlock(content, firstToken)
	if !ok {
		return false
	}
	b.all = slices.Grow(b.all[:0], parsed.n)[:parsed.n]
	for p := (recordPos{}); p.i < parsed.n; p = parsed.next(p) {
		r := &b.all[p.i]
		if !parsed.decodeRecord(p, b.source.actors, r) || (p.i > 0 && r.Compare(b.all[p.i-1].Token, b.all[p.i-1].Key) <= 0) {
			return false
		}
	}
	b.Records = b.all
	return b.all[0].Token == firstToken
}

// TryAdoptActorDictionary reports whether the blocks of e can be copied into the table without re-encoding. Blocks refer to
// actors by dictionary index, so the table must number them as e does. TryAdoptActorDictionary extends the table's
// dictionary to match where possible.
func (w *Writer) TryAdoptActorDictionary(e *ExportedBlocks) bool {
	if w.lastSource != e {
		w.lastSource = e
		w.adopted = w.actors.tryAddWithSameIndexes(e.actors)
	}
	return w.adopted
}

// AddBlock adds the records of b, which must not be empty. It copies the block without re-encoding if the caller
// has removed no records and the actor dictionaries of both tables match.
func (w *Writer) AddBlock(b *Block) error {
	if !w.TryAdoptActorDictionary(b.source) || len(b.Records) < len(b.all) {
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
		w.addToStatsAndFilter(&b.all[i])
	}
	w.lastKey = append(w.lastKey[:0], b.all[len(b.all)-1].Key...)
	n := len(b.stored) - 1
	w.appendBlock(b.all[0].Token, b.stored[:n], b.stored[n])
	return w.err
}

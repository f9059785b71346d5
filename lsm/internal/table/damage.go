package table

import (
	"cmp"
	"errors"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/lsm/internal/base"
)

// maxUnreadableBlocks is the number of I/O errors at which FindDamage stops, since each may take a device seconds.
const maxUnreadableBlocks = 32

// Damage lists the tokens for which a table cannot return all of its records.
type Damage struct {
	// Corrupt holds the tokens of the blocks that were read and are wrong.
	Corrupt base.Spans
	// Unreadable holds the tokens of the blocks that could not be read, and may well be intact.
	Unreadable base.Spans
	// ReadErr is the first I/O error. It is nil if Unreadable is empty.
	ReadErr error
}

// FindDamage reads every block, and does not need the filter. The Reader must have an index. After too many I/O errors,
// the rest of the table counts as unreadable. FindDamage calls interrupted before each block, and stops if that fails.
//
// It returns a *base.CorruptError if blocks with valid checksums contradict each other, so that none can be trusted.
func (r *Reader) FindDamage(interrupted func() error) (Damage, error) {
	var (
		corrupt, unreadable []base.Span
		readErr             error
	)
	c := blockChecker{r: r, found: Meta{ID: r.meta.ID, Bytes: r.meta.Bytes, Hash: r.meta.Hash}}
	for i := 0; i < len(r.index.first) && len(unreadable) < maxUnreadableBlocks; i++ {
		if err := interrupted(); err != nil {
			return Damage{}, err
		}
		b, err := c.load(i)
		switch {
		case err == nil:
			if !c.addRecords(&b) {
				return Damage{}, r.malformedBlockError(r.index, i)
			}
		case errors.Is(err, base.ErrCorrupt):
			corrupt = append(corrupt, r.blockSpan(i))
		case errors.Is(err, base.ErrUnreadable):
			unreadable = append(unreadable, r.blockSpan(i))
			readErr = cmp.Or(readErr, err)
		default:
			return Damage{}, err
		}
	}
	if len(unreadable) == maxUnreadableBlocks {
		unreadable[len(unreadable)-1].Hi = r.meta.MaxToken
	}
	if corrupt == nil && unreadable == nil && c.found != r.meta {
		return Damage{}, base.Corrupt(r.name, int64(r.foot.properties), "the properties of the records", "others")
	}
	var none base.Spans
	return Damage{Corrupt: none.With(corrupt...), Unreadable: none.With(unreadable...), ReadErr: readErr}, nil
}

// blockSpan returns the tokens that block i may hold.
func (r *Reader) blockSpan(i int) base.Span {
	first := r.index.first
	if i+1 == len(first) {
		return base.Span{Lo: first[i], Hi: r.meta.MaxToken}
	}
	if !defences.IntactBlocksSharedToken.On() {
		return base.Span{Lo: first[i], Hi: max(first[i], first[i+1]-1)}
	}
	// Several keys can share a token, so the block may end with the token at which the next one begins.
	return base.Span{Lo: first[i], Hi: first[i+1]}
}

// A blockChecker reads the blocks of a table in order, many at a time, and goes on after a bad one.
type blockChecker struct {
	r       *Reader
	scratch Scratch

	window    []byte // on-disk bytes of the blocks before windowEnd; empty if they could not be read together
	from      uint64 // file offset of window
	windowEnd int

	found   Meta // describes the records so far
	lastKey []byte
}

// load returns block i.
func (c *blockChecker) load(i int) (block, error) {
	x := c.r.index
	if i >= c.windowEnd {
		c.from = x.offset[i]
		c.windowEnd = i + 1
		for c.windowEnd < len(x.first) && x.offset[c.windowEnd+1]-c.from <= largestReadBytes {
			c.windowEnd++
		}
		c.window = resize(c.window, int(x.offset[c.windowEnd]-c.from))
		if err := ReadAt(c.r.f, c.r.name, c.window, int64(c.from)); err != nil {
			c.window = c.window[:0]
		}
	}
	if len(c.window) == 0 {
		return c.r.loadBlock(x, i, &c.scratch)
	}
	return c.r.decodeBlock(x, i, c.window[x.offset[i]-c.from:x.offset[i+1]-c.from], &c.scratch)
}

// addRecords reports whether the records of b can be decoded, and follow the earlier ones in order.
func (c *blockChecker) addRecords(b *block) bool {
	var rec base.Record
	for at := (recordPos{}); at.i < b.n; at = b.next(at) {
		if !b.decodeRecord(at, c.r.actors, &rec) {
			return false
		}
		if c.found.Count > 0 && rec.Compare(c.found.MaxToken, c.lastKey) <= 0 {
			return false
		}
		c.found.add(&rec)
		c.lastKey = append(c.lastKey[:0], rec.Key...)
	}
	return true
}

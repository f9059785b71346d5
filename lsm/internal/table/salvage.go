package table

import (
	"errors"
	"math"

	"example.com/kvstore/lsm/internal/base"
)

// maxLostBytes limits how much of a table Salvage may skip, since a larger failure suggests that the volume is away.
// A block counts as at most defaultBlockBytes, because one sector is enough to lose a large block.
const maxLostBytes = 64 << 10

// Salvage passes the records of all readable blocks to visit, and returns the token ranges of the other blocks. It
// fails unless the errors look like a few bad sectors. It needs the index, but not the filter.
func (r *Reader) Salvage(visit func(*base.Record) error) (lost base.Spans, err error) {
	x := r.index
	if x == nil {
		if x, err = r.ReadIndex(r.f); err != nil {
			return nil, err
		}
		defer x.Free()
	}
	lostBlocks := 0
	lostBytes := uint64(0)
	for i, first := range x.first {
		it := Iter{r: *r, x: x, hi: math.MaxUint64, next: i, windowEnd: i, end: i + 1}
		for err == nil && it.Next() {
			err = visit(it.Record())
		}
		readErr := it.Close()
		if err != nil {
			return nil, err
		}
		if readErr == nil {
			continue
		}
		lostBlocks++
		lostBytes += min(x.offset[i+1]-x.offset[i], defaultBlockBytes)
		if !errors.Is(readErr, base.ErrUnreadable) || lostBytes > maxLostBytes {
			return nil, readErr
		}
		last := r.meta.MaxToken
		if i+1 < len(x.first) {
			last = x.first[i+1] // Keys with this token may be in both blocks.
		}
		lost = lost.With(base.Span{Lo: first, Hi: last})
	}
	if lostBlocks == len(x.first) {
		// No block has shown that the volume is there.
		_, err = readFooter(r.f, r.meta.ID)
	}
	return lost, err
}

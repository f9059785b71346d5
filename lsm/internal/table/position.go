package table

import (
	"sort"

	"example.com/kvstore/lsm/internal/base"
)

// FractionUpTo estimates the fraction of the table's data at or below the given token. It does no I/O. The result
// is accurate to one block if the table's full index is passed, and to one index page if that argument is nil.
func (o *TopIndex) FractionUpTo(index *Index, token uint64) float64 {
	if token >= o.meta.MaxToken {
		return 1
	}
	x := index
	if x == nil {
		x = &o.pages.Index
	}
	n := len(x.first)
	i := sort.Search(n, func(i int) bool { return x.first[i] > token }) - 1
	if i < 0 {
		return 0
	}
	last := o.meta.MaxToken
	if i+1 < n {
		last = x.first[i+1] - 1
	}
	// Interpolate within the block or index page, assuming that its records are spread evenly over its tokens. An
	// oversized block counts in full, because it holds a single record, at its first token.
	bytes := float64(x.offset[i+1] - x.offset[i])
	if index == nil || bytes <= largestBlockBytes {
		bytes *= base.Span{Lo: x.first[i], Hi: last}.FractionUpTo(token)
	}
	return (float64(x.offset[i]-x.offset[0]) + bytes) / float64(x.offset[n]-x.offset[0])
}

// A BlockInfo is what the index says about a block.
type BlockInfo struct {
	Number int
	// Span reaches from this block's first token to the next block's first token. The last block's span ends at the
	// table's last token.
	base.Span
	Bytes uint64 // the size on disk
}

// BlockCount returns the number of the table's blocks.
func (o *TopIndex) BlockCount() int { return o.blocks }

// loadIndexForBlocks returns an Index that covers at least the blocks lo through hi. It may cover only part of the
// table, so its entry i describes block first+i.
func (r *Reader) loadIndexForBlocks(lo, hi int, s *Scratch) (x *Index, first int, err error) {
	if r.index != nil {
		return r.index, 0, nil
	}
	x, err = r.readPages(lo/pageBlocks, hi/pageBlocks, r.meta.MaxToken, s)
	return x, lo - lo%pageBlocks, err
}

// AppendBlockInfos appends the index entries of the blocks [from, to) to dst.
func (r *Reader) AppendBlockInfos(dst []BlockInfo, from, to int, s *Scratch) ([]BlockInfo, error) {
	if from == to {
		return dst, nil
	}
	x, first, err := r.loadIndexForBlocks(from, min(to, r.blocks-1), s)
	if err != nil {
		return dst, err
	}
	for i := from - first; i < to-first; i++ {
		span := base.Span{Lo: x.first[i], Hi: r.meta.MaxToken}
		if i+1 < len(x.first) {
			span.Hi = x.first[i+1]
		}
		dst = append(dst, BlockInfo{first + i, span, x.offset[i+1] - x.offset[i]})
	}
	return dst, nil
}

// VisitBlock calls visit for each record of a block. Unlike Get, it reads nothing ahead.
func (r *Reader) VisitBlock(number int, s *Scratch, visit func(*base.Record)) error {
	x, first, err := r.loadIndexForBlocks(number, number, s)
	if err != nil {
		return err
	}
	i := number - first
	it := &Iter{r: *r, x: x, hi: r.meta.MaxToken, next: i, windowEnd: i, end: i + 1, scratch: s}
	for it.Next() {
		visit(it.Record())
	}
	return it.Err()
}

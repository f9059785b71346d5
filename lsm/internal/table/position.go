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
	// A large block holds one record, so all of its bytes belong to its first token. Elsewhere the
	// records are assumed to be spread evenly.
	bytes := float64(x.offset[i+1] - x.offset[i])
	if index == nil || bytes <= largestBlockBytes {
		bytes *= base.Span{Lo: x.first[i], Hi: last}.FractionUpTo(token)
	}
	return (float64(x.offset[i]-x.offset[0]) + bytes) / float64(x.offset[n]-x.offset[0])
}

// BlockSizes yields the first token and the size on disk of each block, without I/O. If the table's full index is
// not in memory, it treats each index page as one block.
func (r *Reader) BlockSizes(yield func(token, bytes uint64) bool) {
	x := r.index
	if x == nil {
		x = &r.pages.Index
	}
	for i, token := range x.first {
		if !yield(token, x.offset[i+1]-x.offset[i]) {
			return
		}
	}
}

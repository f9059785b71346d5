package memtable

import (
	"bytes"
	"math/bits"
	"slices"
)

const (
	// radixBits is the maximum number of token bits that one pass of the radix sort uses.
	radixBits = 8
	// fewItems is the largest number of items sorted by insertion sort.
	fewItems = 12
	// manyItems is the size from which a sort counts as large. Large sorts use pooled memory and may pause between
	// passes.
	manyItems = 256
)

// sort orders the items by token and key.
func (v *View) sort() {
	switch n := len(v.items); {
	case n <= fewItems:
		v.insertionSort(v.items)
	case n < manyItems:
		var spare [manyItems]sortItem
		v.radixSort(v.items, spare[:])
	default:
		block, spare := v.t.allocItems(n)
		defer v.t.o.Pool.Put(block)
		v.radixSort(v.items, spare)
	}
}

// radixSort is an MSD radix sort that starts at the highest bit in which the tokens differ, so narrow token ranges
// cost no extra passes. spare must be at least as long as items.
func (v *View) radixSort(items, spare []sortItem) {
	var differing uint64
	for _, it := range items {
		differing |= it.token ^ items[0].token
	}
	if differing == 0 {
		slices.SortFunc(items, v.compareKeys)
		return
	}
	width := min(bits.Len(uint(len(items))), radixBits)
	shift := max(bits.Len64(differing)-width, 0)
	mask := uint8(1<<width - 1)
	var next [1 << radixBits]int // where the next item of each bucket goes
	for _, it := range items {
		next[uint8(it.token>>shift)&mask]++
	}
	sum := 0
	for i, n := range next[:1<<width] {
		next[i] = sum
		sum += n
	}
	for _, it := range items {
		bucket := uint8(it.token>>shift) & mask
		spare[next[bucket]] = it
		next[bucket]++
	}
	copy(items, spare)
	if v.pause != nil && len(items) >= manyItems {
		v.pause()
	}
	from := 0
	for _, end := range next[:1<<width] {
		if end-from > fewItems {
			v.radixSort(items[from:end], spare)
		} else if end-from > 1 {
			v.insertionSort(items[from:end])
		}
		from = end
	}
}

func (v *View) insertionSort(items []sortItem) {
	for i, it := range items {
		for ; i > 0; i-- {
			before := items[i-1]
			if before.token < it.token || (before.token == it.token && v.compareKeys(before, it) < 0) {
				break
			}
			items[i] = before
		}
		items[i] = it
	}
}

func (v *View) compareKeys(a, b sortItem) int {
	s, p := v.locate(a)
	_, x := s.keyAt(p)
	s, p = v.locate(b)
	_, y := s.keyAt(p)
	return bytes.Compare(x, y)
}

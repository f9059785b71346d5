package lsm

import "example.com/kvstore/lsm/internal/table"

// Where the filters of one level of upper runs do not all fit, each table keeps the same share of its
// filter. Half of each lets one get in ten through in vain; all of every second would let half.

// filterSizes are the bytes of some filters, for each number of shares.
type filterSizes [table.WholeFilter + 1]int64

// regrowShares is by how many shares a filter must be too short to be loaded again. With less, the
// coming and going of small runs would have the filters of large ones read again and again.
const regrowShares = 3

// countFilterLocked adds the filter of a table to those that want memory, or with a sign of -1 takes it out.
func (m *metadata) countFilterLocked(r rank, o *table.Outline, sign int64) {
	if r >= indexRank {
		return
	}
	for shares := range m.mu.upper[r] {
		m.mu.upper[r][shares] += sign * o.FilterBytes(shares)
	}
}

// filterShares is how much of a filter that is not in memory has room there.
func (m *metadata) filterShares(r rank, o *table.Outline) int {
	switch {
	case r < indexRank:
		return int(m.shares[r].Load())
	case m.fits(r, o.FilterBytes(table.WholeFilter)):
		return table.WholeFilter
	}
	return 0
}

// shareLocked divides room among the filters of one level, and gives how much of it they claim. It
// takes out filters that have too many shares or far too few; the next reader loads them again.
func (m *metadata) shareLocked(r rank, room int64) (claimed int64) {
	sizes, shares := &m.mu.upper[r], table.WholeFilter
	for shares > 0 && sizes[shares] > room {
		shares--
	}
	m.shares[r].Store(int32(shares))
	ample := sizes[table.WholeFilter]+sizes[regrowShares] <= room
	for i := len(m.mu.parts[r]) - 1; i >= 0 && m.mu.bytes[r] > room; i-- {
		if p := m.mu.parts[r][i]; p.shares > shares {
			m.evictLocked(p)
		}
	}
	for _, p := range m.mu.parts[r] {
		if p.shares <= shares-regrowShares || p.shares < shares && ample {
			m.evictLocked(p)
			break // the next one follows when this one is back, so gets never lack many
		}
	}
	return min(max(m.mu.bytes[r], sizes[shares]), room)
}

// rerank follows a change of the level of a table that is not in the tree yet. It returns as add does.
func (m *metadata) rerank(f *tableFile) (free []*part) {
	m.mu.Lock()
	if r := f.filterRank(); f.outlineBytes > 0 && r != f.counted {
		m.countFilterLocked(f.counted, f.outline.Load(), -1)
		m.countFilterLocked(r, f.outline.Load(), 1)
		f.counted = r
		if p := f.filter.Load(); p != nil {
			m.evictLocked(p)
		}
		m.trimLocked()
	}
	return m.unlock()
}

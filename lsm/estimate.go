package lsm

import (
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/table"
)

// The width of a token range says little about how much data it holds. For example, all keys of a key group lie
// within 2³² tokens. The estimates in this file therefore use the indexes of the tables.

// EstimatedBytes estimates the uncompressed size of the records with tokens from lo to hi, inclusive.
// Overwritten and deleted records count until they are compacted. It does no I/O, so it assumes
// evenly spread tokens within a table that has not been read since Open.
func (t *Tree) EstimatedBytes(lo, hi uint64) int64 {
	if lo > hi {
		return 0
	}
	v := t.acquireVersion(0)
	if v == nil {
		return 0
	}
	defer t.releaseVersion(v, 0)
	bytes := 0.0
	for _, c := range v.newMemtableCursors(lo, hi) {
		for c.Next() {
			bytes += float64(approxRecordSize(c.Record()))
		}
		c.Close()
	}
	for _, runs := range v.slices[t.sliceIndex(lo) : t.sliceIndex(hi)+1] {
		for _, r := range runs {
			for _, f := range r.tablesBetween(lo, hi) {
				bytes += float64(f.RawBytes+recordOverhead*f.Count) * v.visibleFraction(f, base.Span{Lo: lo, Hi: hi})
			}
		}
	}
	return int64(bytes)
}

// recordOverhead is the approximate size of a record without its key and value.
const recordOverhead = 24

// approxRecordSize returns the approximate uncompressed size of a record.
func approxRecordSize(r *Record) int { return recordOverhead + len(r.Key) + len(r.Value) }

// bytesIn estimates how many bytes of the given sorted runs lie within span. It counts their size on disk, and
// excludes dropped ranges.
func (v *version) bytesIn(runs []*run, span base.Span) uint64 {
	bytes := 0.0
	for _, r := range runs {
		for _, f := range r.tablesBetween(span.Lo, span.Hi) {
			bytes += float64(f.Bytes) * v.visibleFraction(f, span)
		}
	}
	return uint64(bytes)
}

// visibleFraction estimates the fraction of a table's bytes that lies in span and has not been dropped.
func (v *version) visibleFraction(f *tableFile, span base.Span) (share float64) {
	for _, x := range (base.Spans{span}).Without(v.dropped[f.ID].Overlapping(span)...) {
		share += f.fractionInSpan(x)
	}
	return share
}

// droppedFraction estimates the fraction of a table's bytes that lies in dropped ranges.
func (v *version) droppedFraction(f *tableFile) (share float64) {
	for _, x := range v.dropped[f.ID].Overlapping(f.span()) {
		share += f.fractionInSpan(x)
	}
	return share
}

// sizeWeightedTombstoneCount returns the table's tombstone count, scaled down if its other records are much larger.
// The compaction picker assumes records of equal size, and would otherwise overestimate the space that tombstones
// take.
func (f *tableFile) sizeWeightedTombstoneCount() uint64 {
	// maxTombstoneBytes is the assumed maximum size of a tombstone. With longer keys, the space that tombstones
	// take is underestimated. Periodic garbage sampling must then find them and trigger a compaction.
	const maxTombstoneBytes = 256
	meanRecord := f.RawBytes / max(f.Count, 1)
	return f.Tombstones * maxTombstoneBytes / max(meanRecord, maxTombstoneBytes)
}

// fractionInSpan estimates the fraction of the table's bytes that lies in span.
func (f *tableFile) fractionInSpan(span base.Span) float64 {
	if span.Lo <= f.MinToken {
		return f.fractionUpToToken(span.Hi)
	}
	// The difference can be negative if the index is loaded or evicted between the two calls.
	return max(f.fractionUpToToken(span.Hi)-f.fractionUpToToken(span.Lo-1), 0)
}

// fractionUpToToken estimates the fraction of the table's bytes at or below the given token. It uses only metadata
// that is in memory and never blocks.
func (f *tableFile) fractionUpToToken(token uint64) float64 {
	topIndex := f.topIndex.Load()
	if topIndex == nil {
		return f.span().FractionUpTo(token)
	}
	in := f.t.metadata.rcu.enter(0)
	defer leaveRCU(in)
	var index *table.Index
	if p := f.index.Load(); p != nil {
		index = p.index
	}
	return topIndex.FractionUpTo(index, token)
}

// StoredBytes returns the size of the tables and of the records that have yet to be flushed. Unlike
// Metrics.MemtableBytes, it leaves out the memory that a memtable has only reserved.
func (t *Tree) StoredBytes() int64 {
	v := t.acquireVersion(0)
	if v == nil {
		return 0
	}
	defer t.releaseVersion(v, 0)
	return v.unflushedBytes() + int64(v.bytes)
}

package lsm

import (
	"cmp"
	"context"
	"iter"
	"math"
	"math/bits"
	"slices"
	"sort"
	"time"

	work "example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/memtable"
)

// This file draws a stratified sample of the records. Evenly spaced token ranges would miss or overweight key
// groups and large values, which put much data into few tokens. The token space is therefore cut into cells where
// the tables' blocks begin. Cells of a similar size form a stratum, and cells inside key groups have strata of their
// own. Each stratum gets a part of the budget, so a few unusual cells are all read.

const (
	// Work is measured in records. Reading bytesPerWork bytes counts as one more, and seeking to a cell as seekWork.
	bytesPerWork = 128
	seekWork     = 32
	// sampleWork limits the work of a sample.
	sampleWork = 1_500_000
	// A tree that costs at most fullReadWork is read completely, however long that takes.
	fullReadWork = 300_000
	// minCellsRead is how many cells of each stratum are read even if the budget is exhausted.
	minCellsRead = 4
	// targetCells limits the memory of a sample. In a tree with more blocks, a cell spans several.
	targetCells = 1 << 18
	// memCellBytes is the size of a memtable's cells, which matches the default size of a block.
	memCellBytes = 4 << 10
)

// A Sample describes what Tree.Sample reads, and receives the records.
type Sample struct {
	// Ranges yields the inclusive token ranges to sample.
	Ranges iter.Seq2[uint64, uint64]
	// Time is roughly how long sampling may take.
	Time time.Duration
	// Visit is called for each sampled record, including tombstones. It must not retain the record or its slices.
	Visit func(*Record)
	// EndStratum says that each record visited since its previous call stands for scale records.
	EndStratum func(scale float64)
}

// A cell is a token range that a sample reads completely or not at all.
type cell struct {
	base.Span
	bytes uint32 // the size of the blocks with which the cell begins
	read  bool
}

// A sampler holds the state of one call of Tree.Sample.
type sampler struct {
	Sample
	ctx      context.Context
	tree     *Tree
	version  *version
	mems     []*memtable.View
	cells    []cell // ascending
	workLeft int64
	deadline time.Time
}

// Sample reads a representative sample of a snapshot's records, or all records of a small tree. The returned
// function estimates which share of the data from lo to hi was read. Sample fails like Scan.
func (t *Tree) Sample(ctx context.Context, want Sample) (coverage func(lo, hi uint64) float64, err error) {
	v := t.acquireVersion(0)
	if v == nil {
		return nil, ErrClosed
	}
	defer t.releaseVersion(v, 0)
	s := &sampler{Sample: want, ctx: ctx, tree: t, version: v, workLeft: sampleWork, deadline: work.Now().Add(want.Time)}
	var spans base.Spans
	for lo, hi := range want.Ranges {
		if lost, damaged := v.firstDamagedRange(lo, hi); damaged {
			return nil, lost.corruptionError()
		}
		if lo <= hi {
			spans = append(spans, base.Span{Lo: lo, Hi: hi})
		}
	}
	if len(spans) == 0 {
		return s.coverage, nil
	}
	spans = spans.With()
	var cost, bytes uint64
	for _, m := range v.mems {
		// Sort each memtable once. A scan of each cell would block writers each time.
		view := m.View(0, math.MaxUint64)
		defer view.Close()
		s.mems = append(s.mems, view)
		cost += uint64(view.Len()) + uint64(m.size())/bytesPerWork
	}
	var tables []*tableFile
	for _, r := range slices.Concat(v.slices[:]...) {
		for _, f := range r.tablesBetween(spans[0].Lo, spans[len(spans)-1].Hi) {
			tables = append(tables, f)
			cost += f.Count + f.RawBytes/bytesPerWork
			bytes += f.Bytes
		}
	}
	if cost <= fullReadWork {
		return s.coverage, s.readAll(spans)
	}
	if err := s.cutIntoCells(spans, tables, bytes/targetCells); err != nil {
		return nil, err
	}
	// Leave enough time for reading, even if the preparation was slow.
	now := work.Now()
	s.deadline = now.Add(max(s.deadline.Sub(now), s.Time*3/4))
	return s.coverage, s.readStrata()
}

// readAll visits all records in spans. One pass over a small tree is cheaper than a seek for each of many spans.
func (s *sampler) readAll(spans base.Spans) error {
	visit := s.Visit
	s.Visit = func(r *Record) {
		if spans.Contains(r.Token) {
			visit(r)
		}
	}
	err := s.read(base.Span{Lo: spans[0].Lo, Hi: spans[len(spans)-1].Hi})
	s.EndStratum(1)
	return err
}

// cutIntoCells divides spans into cells, each of which begins with about minBytes or more of one table or memtable.
func (s *sampler) cutIntoCells(spans base.Spans, tables []*tableFile, minBytes uint64) error {
	for _, span := range spans {
		s.cells = append(s.cells, cell{Span: span})
	}
	for _, f := range tables {
		// After a restart, there may be too many unread tables to load all their indexes.
		if f.hasMetadataToLoad() && s.deadline.Sub(work.Now()) < s.Time/2 {
			s.addCells(spans, f.guessedBlocks, minBytes)
			continue
		}
		in, err := f.open()
		if err != nil {
			return err
		}
		s.addCells(spans, in.BlockSizes, minBytes)
		if err := in.release(); err != nil {
			return err
		}
	}
	for _, view := range s.mems {
		s.addCells(spans, view.RecordSizes, max(minBytes, memCellBytes))
	}
	slices.SortFunc(s.cells, func(a, b cell) int { return cmp.Or(cmp.Compare(a.Lo, b.Lo), cmp.Compare(b.bytes, a.bytes)) })
	s.cells = slices.CompactFunc(s.cells, func(a, b cell) bool { return a.Lo == b.Lo })
	for i := 1; i < len(s.cells); i++ {
		s.cells[i-1].Hi = min(s.cells[i-1].Hi, s.cells[i].Lo-1)
	}
	return nil
}

// guessedBlocks yields evenly spaced tokens in place of the table's index.
func (f *tableFile) guessedBlocks(yield func(token, bytes uint64) bool) {
	const blockBytes = 256 << 10
	n := f.Bytes/blockBytes + 1
	for i := range n {
		if !yield(f.MinToken+(f.MaxToken-f.MinToken)/n*i, f.Bytes/n) {
			return
		}
	}
}

// addCells starts cells at the ascending tokens of blocks. It joins blocks that are smaller than minBytes. Each
// cell extends to the end of its span, until cutIntoCells shortens it.
func (s *sampler) addCells(spans base.Spans, blocks iter.Seq2[uint64, uint64], minBytes uint64) {
	filled := minBytes
	for token, bytes := range blocks {
		for len(spans) > 0 && spans[0].Hi < token {
			spans = spans[1:]
			filled = minBytes
		}
		if len(spans) == 0 || token < spans[0].Lo {
			continue
		}
		if filled >= minBytes || bytes >= minBytes {
			s.cells = append(s.cells, cell{Span: base.Span{Lo: token, Hi: spans[0].Hi}})
			filled = 0
		}
		filled += bytes
		s.cells[len(s.cells)-1].bytes = uint32(min(filled, math.MaxUint32))
	}
}

// A stratum is a set of similar cells.
type stratum struct {
	cells []*cell
	bytes float64
}

// readStrata samples each stratum. The smallest go first, so that the budget which they leave goes to the others.
func (s *sampler) readStrata() error {
	const sizeClasses = 33 // one for each bit length of cell.bytes
	strata := make([]stratum, 2*sizeClasses)
	for i := range s.cells {
		c := &s.cells[i]
		class := bits.Len32(c.bytes)
		if isWithinKeyGroup(c.Lo, c.Hi) {
			class += sizeClasses
		}
		strata[class].cells = append(strata[class].cells, c)
		// A small block may be well compressed, so it counts as a whole one.
		strata[class].bytes += float64(max(c.bytes, memCellBytes))
	}
	strata = slices.DeleteFunc(strata, func(x stratum) bool { return len(x.cells) == 0 })
	slices.SortStableFunc(strata, func(a, b stratum) int { return cmp.Compare(a.bytes, b.bytes) })
	for i, x := range strata {
		// Square roots favour small strata, which would otherwise get too few cells for a good estimate.
		remaining := 0.0
		for _, later := range strata[i:] {
			remaining += math.Sqrt(later.bytes)
		}
		if err := s.readStratum(x.cells, math.Sqrt(x.bytes)/remaining); err != nil {
			return err
		}
	}
	return nil
}

// readStratum reads cells until it has used the given share of the remaining work or time.
func (s *sampler) readStratum(cells []*cell, share float64) error {
	stopAtWork := int64(float64(s.workLeft) * (1 - share))
	now := work.Now()
	stopAt := now.Add(time.Duration(float64(s.deadline.Sub(now)) * share))
	// Counting with reversed bits spreads the cells evenly, wherever the loop stops.
	width := bits.Len(uint(len(cells)))
	read := 0
	for n := range uint(1) << width {
		i := bits.Reverse(n) >> (bits.UintSize - width)
		if i >= uint(len(cells)) {
			continue
		}
		if read >= minCellsRead && (s.workLeft <= stopAtWork || work.Since(stopAt) > 0) {
			break
		}
		if err := s.read(cells[i].Span); err != nil {
			return err
		}
		cells[i].read = true
		read++
	}
	s.EndStratum(float64(len(cells)) / float64(read))
	return nil
}

// read visits the records in span.
func (s *sampler) read(span base.Span) error {
	var cursors []cursor
	for _, view := range s.mems {
		cursors = append(cursors, &memCursor{c: view.Cursor(span.Lo, span.Hi)})
	}
	for _, runs := range s.version.slices[s.tree.sliceIndex(span.Lo) : s.tree.sliceIndex(span.Hi)+1] {
		for _, r := range runs {
			if files := r.tablesBetween(span.Lo, span.Hi); len(files) > 0 {
				cursors = append(cursors, &runCursor{v: s.version, files: files, lo: span.Lo, hi: span.Hi})
			}
		}
	}
	for _, c := range cursors {
		defer c.Close()
	}
	s.workLeft -= seekWork
	m := s.tree.newMerger(cursors)
	for s.ctx.Err() == nil && m.Next() {
		if s.tree.closing.Load() {
			return ErrClosed
		}
		r := m.Record()
		s.workLeft -= int64(1 + (len(r.Key)+len(r.Value))/bytesPerWork)
		s.Visit(r)
	}
	return cmp.Or(m.Err(), s.ctx.Err())
}

// coverage returns the share of the tokens from lo to hi that lie in cells which were read.
func (s *sampler) coverage(lo, hi uint64) float64 {
	var all, read float64
	first := sort.Search(len(s.cells), func(i int) bool { return s.cells[i].Hi >= lo })
	for _, c := range s.cells[first:] {
		if c.Lo > hi {
			break
		}
		tokens := float64(min(c.Hi, hi)-max(c.Lo, lo)) + 1
		all += tokens
		if c.read {
			read += tokens
		}
	}
	if all == 0 {
		return 1
	}
	return read / all
}

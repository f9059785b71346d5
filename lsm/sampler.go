package lsm

import (
	"cmp"
	"context"
	"iter"
	"math"
	"math/bits"
	"slices"
	"time"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/table"
)

// This file implements Tree.Sample. It samples blocks, because evenly spaced token ranges would miss or overweight
// key groups and large values, which put much data into few tokens. The sampler first uses the table indexes to
// form sets of similar blocks, called strata. Each stratum gets a share of the reads, so even rare kinds of blocks
// are read.

const (
	// fullReadRecords is the record count up to which Tree.Sample reads the whole tree, however long that takes.
	fullReadRecords = 300_000
	// fullReadBytes keeps a tree with few but large records from being read in full. Each fullReadBytes of data
	// counts as one more record toward the limit fullReadRecords.
	fullReadBytes = 128

	// seekWork is the fixed cost of fetching a block, in units of sampling work. Visiting one record costs one
	// unit.
	seekWork = 8
	// bytesPerWork converts bytes to sampling work. Reading this many bytes of keys and values costs as much as
	// visiting one record.
	bytesPerWork = 2 << 10
	// minSampleWork is the least work that sampling should do, where visiting one record is one unit. Sampling may
	// take up to twice Sample.Time to reach it.
	//
	// This is enough to read about 20,000 blocks. A set of keys that makes up 5% of the data is then estimated with
	// a standard error of 3%, even if those keys are concentrated in blocks of their own.
	minSampleWork = 400_000
	maxSampleWork = 1_200_000
	// minSampleBlocks is the number of blocks that a sample should read. Sampling continues for up to
	// Sample.MaxTime to reach that number.
	minSampleBlocks = 8000

	// fullBlockBytes is the uncompressed size of a block, unless the block holds a single larger record.
	fullBlockBytes = 4 << 10
	// The sampler reads table indexes in sections. sectionBlocks is the usual number of blocks in a section.
	sectionBlocks = 256
	// The sampler reads table indexes in sections, and may skip some to save time. It skips none until it has read
	// minSections of them, unless the disk is too slow.
	minSections = 2048
	// maxSections roughly limits the number of sections into which the table indexes are divided. A tree that would
	// exceed the limit gets larger sections.
	maxSections = 1 << 16
	// maxStratumBlocks limits how many block IDs a stratum (a set of similar blocks) keeps in memory.
	maxStratumBlocks = 1 << 16
)

// A Sample holds the options and callbacks for a call of Tree.Sample.
type Sample struct {
	// Ranges yields the inclusive token ranges to sample.
	Ranges iter.Seq2[uint64, uint64]
	// Time is roughly how long sampling should take. If a busy CPU or a slow disk leaves the sample too small to be
	// accurate, sampling continues for up to MaxTime in all.
	Time, MaxTime time.Duration
	// Visit is called for each sampled record, including tombstones. The weight argument is the number of records
	// that this record represents. Visit must not retain the record or its slices.
	Visit func(r *Record, weight int64)
	// EndStratum is called after each stratum (a set of similar blocks) has been sampled. The callback must
	// multiply the weights of all records visited since its previous call by scale.
	EndStratum func(scale float64)
}

// A sampler holds the state of one call of Tree.Sample.
type sampler struct {
	Sample
	ctx     context.Context
	tree    *Tree
	version *version
	spans   base.Spans
	sources []tableOrMemtable // the version's memtables, then the tables
	strata  []*stratum
	blocks  int // total number of blocks in all strata
	// skipsRecords is set if the tree is so large that only some records of each sampled block are visited.
	skipsRecords bool

	began, readingBegan         time.Time
	workDone                    int
	blockScratch, lookupScratch table.Scratch
}

// Sample reads a representative sample of a snapshot's records, or all records of a small tree. It fails like Scan.
func (t *Tree) Sample(ctx context.Context, want Sample) error {
	v := t.acquireVersion(0)
	if v == nil {
		return ErrClosed
	}
	defer t.releaseVersion(v, 0)
	s := &sampler{Sample: want, ctx: ctx, tree: t, version: v, began: time.Now()}
	for lo, hi := range want.Ranges {
		if lost, damaged := v.firstDamagedRange(lo, hi); damaged {
			return lost.corruptionError()
		}
		if lo <= hi {
			s.spans = append(s.spans, base.Span{Lo: lo, Hi: hi})
		}
	}
	if len(s.spans) == 0 {
		return nil
	}
	s.spans = s.spans.With()
	var records, bytes uint64
	for _, m := range v.mems {
		records += uint64(m.Count())
		bytes += uint64(m.size())
	}
	var tables []tableOrMemtable
	for _, r := range slices.Concat(v.slices[:]...) {
		for _, f := range r.tablesBetween(s.spans[0].Lo, s.spans[len(s.spans)-1].Hi) {
			tables = append(tables, tableOrMemtable{table: f})
			records += f.Count
			bytes += f.RawBytes
		}
	}
	if records+bytes/fullReadBytes <= fullReadRecords {
		return s.readAll()
	}
	s.skipsRecords = records > minSampleWork
	for _, m := range v.mems {
		view := m.View(0, math.MaxUint64)
		defer view.Close()
		s.sources = append(s.sources, newMemtableSource(view))
	}
	s.sources = append(s.sources, tables...)
	examinedFraction, err := s.groupBlocksIntoStrata()
	if err != nil {
		return err
	}
	return s.readStrata(examinedFraction)
}

// readAll visits all records in s.spans. One pass over a small tree is cheaper than a seek for each of many spans.
func (s *sampler) readAll() (err error) {
	skipNone := func(*tableFile) bool { return false }
	// Ignore lost data during the scan. Tree.Sample has verified that the requested ranges are undamaged, so any
	// known damage lies in the gaps between them.
	const salvage = true
	s.tree.scanVersion(s.version, s.spans[0].Lo, s.spans[len(s.spans)-1].Hi, salvage, skipNone, func(r *Record, scanErr error) bool {
		err = cmp.Or(scanErr, s.tree.checkInterrupted(s.ctx))
		if err == nil && s.spans.Contains(r.Token) {
			s.Visit(r, 1)
		}
		return err == nil
	})
	s.EndStratum(1)
	return err
}

// bitReversedIndexes yields the numbers from 0 to n-1 in bit-reversed order, such as 0, 4, 2, 6, 1, 5, 3, 7. A caller that
// stops early has thus seen numbers from all parts of the range.
func bitReversedIndexes(n int) iter.Seq[int] {
	return func(yield func(int) bool) {
		width := bits.Len(uint(n))
		for counter := range uint(1) << width {
			i := int(bits.Reverse(counter) >> (bits.UintSize - width))
			if i < n && !yield(i) {
				return
			}
		}
	}
}

// A stratum is a set of blocks that are sampled together because their sizes and the widths of their token ranges
// are similar.
type stratum struct {
	count int
	// blocks lists every n-th block of the stratum, where n is 1<<strideShift.
	blocks      []blockID
	strideShift int
	// blockBytes is the uncompressed size of a typical block in this set, as estimated from the table indexes
	// alone.
	blockBytes float64
}

type blockID struct{ source, number uint32 }

func (x *stratum) add(id blockID) {
	if x.count&(1<<x.strideShift-1) == 0 {
		x.blocks = append(x.blocks, id)
	}
	x.count++
	if len(x.blocks) == maxStratumBlocks {
		for i := range maxStratumBlocks / 2 {
			x.blocks[i] = x.blocks[2*i]
		}
		x.blocks = x.blocks[:maxStratumBlocks/2]
		x.strideShift++
	}
}

// samplingBudgetWeight returns the weight that the stratum gets when the sampling budget is divided (Neyman allocation). The
// weight grows with the number of blocks and with their size, blockBytes.
func (x *stratum) samplingBudgetWeight(blockBytes float64) float64 {
	return float64(x.count) * blockBytes * math.Sqrt(2*seekWork+blockBytes/bytesPerWork)
}

// groupBlocksIntoStrata reads the table indexes and groups similar blocks into s.strata. If there is no time to read all of the
// indexes, it reads evenly spread sections of them. It returns the fraction of all blocks that it has examined.
func (s *sampler) groupBlocksIntoStrata() (examinedFraction float64, err error) {
	total := 0
	for i := range s.sources {
		total += s.sources[i].estimatedBlocks()
	}
	type section struct{ source, part, parts int }
	var sections []section
	for i := range s.sources {
		parts := s.sources[i].estimatedBlocks()/max(sectionBlocks, total/maxSections) + 1
		for part := range parts {
			sections = append(sections, section{i, part, parts})
		}
	}
	var byClass [blockClasses]*stratum
	var blocks []table.BlockInfo
	listed := 0
	began := time.Now()
	for i := range bitReversedIndexes(len(sections)) {
		took := time.Since(began)
		if examinedFraction > 0 && (took > s.MaxTime/3 || (took > s.Time/3 && listed >= minSections)) {
			return examinedFraction, nil
		}
		section := sections[i]
		source := &s.sources[section.source]
		blocks, err = source.appendBlocks(blocks[:0], section.part, section.parts, &s.blockScratch)
		if err := cmp.Or(err, s.tree.checkInterrupted(s.ctx)); err != nil {
			return 0, err
		}
		for b, class := range classifyBlocksBySizeAndSpan(blocks) {
			if len(s.spans.Overlapping(b.Span)) == 0 {
				continue
			}
			if byClass[class] == nil {
				byClass[class] = &stratum{blockBytes: float64(max(b.Bytes, fullBlockBytes))}
				s.strata = append(s.strata, byClass[class])
			}
			byClass[class].add(blockID{uint32(section.source), uint32(b.Number)})
			s.blocks++
		}
		listed++
		examinedFraction += float64(source.estimatedBlocks()) / float64(section.parts) / float64(total)
	}
	return 1, nil
}

// A block's class combines its size on disk, the width of its token range, and whether it lies within a key group.
const (
	sizeClasses  = 64
	widthClasses = 3
	blockClasses = sizeClasses * widthClasses * 2
)

// classifyBlocksBySizeAndSpan yields each of the given consecutive blocks with a class number, which similar blocks share. The
// class depends on the width of a block's token range as well as on its size on disk. The width reveals a large
// value that compresses well: such a value is alone in its block, so the block spans few tokens.
func classifyBlocksBySizeAndSpan(blocks []table.BlockInfo) iter.Seq2[table.BlockInfo, int] {
	groupClass := func(b table.BlockInfo) int {
		if isWithinKeyGroup(b.Lo, b.Hi) {
			return 1
		}
		return 0
	}
	return func(yield func(table.BlockInfo, int) bool) {
		var widths, counts [2]float64
		for _, b := range blocks {
			widths[groupClass(b)] += float64(b.Hi - b.Lo)
			counts[groupClass(b)]++
		}
		for _, b := range blocks {
			group := groupClass(b)
			meanWidth := widths[group] / counts[group]
			width := 0
			switch tokens := float64(b.Hi - b.Lo); {
			case tokens < meanWidth/8:
				width = 2
			case tokens < meanWidth/2:
				width = 1
			}
			// Classify the size on a logarithmic scale. Squaring it gives two classes for each doubling instead of
			// one.
			size := min(bits.Len64(b.Bytes*b.Bytes), sizeClasses-1)
			if !yield(b, (group*widthClasses+width)*sizeClasses+size) {
				return
			}
		}
	}
}

// readStrata samples each stratum (a set of similar blocks). It starts with the smallest strata, so that larger
// ones can use any budget that is left over.
func (s *sampler) readStrata(examinedFraction float64) error {
	s.readingBegan = time.Now()
	slices.SortStableFunc(s.strata, func(a, b *stratum) int {
		return cmp.Compare(a.samplingBudgetWeight(a.blockBytes), b.samplingBudgetWeight(b.blockBytes))
	})
	for i, x := range s.strata {
		read, err := s.readStratum(x, s.strata[i+1:])
		if err != nil {
			return err
		}
		s.EndStratum(float64(x.count) / float64(read) / examinedFraction)
	}
	return nil
}

// readStratum reads blocks of stratum x until x has used its share of the sampling budget. It returns the number of
// blocks read.
func (s *sampler) readStratum(x *stratum, later []*stratum) (read int, err error) {
	var laterImportance, squaredBytes float64
	blocksLeft := x.count
	for _, other := range later {
		blocksLeft += other.count
		laterImportance += other.samplingBudgetWeight(other.blockBytes)
	}
	// Guarantee each stratum a minimum number of block reads, in proportion to its block count. The largest strata
	// are sampled last, when the budget may already be used up.
	minBlocks := minSampleBlocks * float64(x.count) / float64(s.blocks)
	timeLeft := s.MaxTime - time.Since(s.began)
	deadline := time.Now().Add(time.Duration(float64(timeLeft) * float64(x.count) / float64(blocksLeft)))
	workBefore := s.workDone
	for i := range bitReversedIndexes(len(x.blocks)) {
		bytes, err := s.readBlock(x.blocks[i])
		if err := cmp.Or(err, s.tree.checkInterrupted(s.ctx)); err != nil {
			return 0, err
		}
		read++
		// Recompute this stratum's share of the budget, since its blocks may have turned out larger than estimated.
		// Two thirds of the budget are divided by weight. The rest is divided equally, so that an underestimated
		// stratum still gets enough reads to reveal its true block size.
		squaredBytes += float64(bytes) * float64(bytes)
		importance := x.samplingBudgetWeight(max(x.blockBytes, math.Sqrt(squaredBytes/float64(read))))
		share := (2*importance/(importance+laterImportance) + 1/float64(1+len(later))) / 3
		spent := float64(s.workDone - workBefore)
		if spent >= share*(spent+s.remainingWorkBudget()) && (float64(read) >= minBlocks || time.Since(deadline) > 0) {
			break
		}
	}
	return read, nil
}

// remainingWorkBudget returns how much more work the sampler may do, where visiting one record is one unit. It
// converts the remaining time to work at the average speed so far. If the process stalls, all remaining strata
// (sets of similar blocks) therefore share the lost time.
func (s *sampler) remainingWorkBudget() float64 {
	now := time.Now()
	elapsed := now.Sub(s.began)
	reading := now.Sub(s.readingBegan)
	done := float64(s.workDone)
	if reading <= s.Time/4 {
		// Too little time has passed to measure the read speed, so apply only the limit on total work.
		return maxSampleWork - done
	}
	speed := done / reading.Seconds()
	wanted := min(maxSampleWork-done, speed*(s.Time-elapsed).Seconds())
	needed := min(minSampleWork-done, speed*(min(2*s.Time, s.MaxTime*2/3)-elapsed).Seconds())
	return max(wanted, needed)
}

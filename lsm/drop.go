package lsm

import (
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/manifest"
)

// maxDropRanges limits the number of ranges in one DropRanges call, so that they fit into a single manifest edit. A
// range takes about 20 bytes for each sorted run that it overlaps.
const maxDropRanges = 1 << 15

// DropRange atomically removes all records with tokens from lo to hi, inclusive, that
// were written before the call, and clears any damage in the range. It is durable on
// return. Concurrent writes may or may not survive; later writes do, even if they
// repeat a dropped record. Tables within the range are deleted, and overlapping ones
// shed the records at their next compaction, or once the tree is idle or short of space.
func (t *Tree) DropRange(lo, hi uint64) error {
	return t.DropRanges(func(yield func(lo, hi uint64) bool) { yield(lo, hi) })
}

// DropRanges is like DropRange for up to 32,768 ranges, at about the cost of a single range. It drops all of them
// or none. It returns ErrInvalid if there are more, or if they are not ascending and disjoint.
func (t *Tree) DropRanges(spans iter.Seq2[uint64, uint64]) error {
	set, err := validateAndMergeSpans(spans)
	if err != nil {
		return err
	}
	if !t.tryBlockClose() {
		return ErrClosed
	}
	defer t.unblockClose()
	if len(set) == 0 {
		return nil
	}
	// Flush first. Otherwise replaying the WAL after a crash would bring dropped records back.
	if err := t.flushAndReleaseLog(); err != nil {
		return err
	}
	t.editLock <- struct{}{}
	defer func() { <-t.editLock }()
	if err := t.checkWritable(); err != nil {
		return err
	}
	d := t.planDrop(set)
	if d.isEmpty() {
		return nil
	}
	defer wake(t.compactSignal)
	gone := cacheInvalidationSet{spans: set}
	return t.editAndInvalidateCache(gone, func() error { return t.commitEditLocked(d.edit, d.applyTo) })
}

// validateAndMergeSpans validates the ranges passed to DropRanges and merges adjacent ones.
func validateAndMergeSpans(spans iter.Seq2[uint64, uint64]) (base.Spans, error) {
	var all []base.Span
	for lo, hi := range spans {
		switch n := len(all); {
		case lo > hi:
			return nil, fmt.Errorf("%w: a range of tokens from %016x to %016x", ErrInvalid, lo, hi)
		case n > 0 && lo <= all[n-1].Hi:
			return nil, fmt.Errorf("%w: a range of tokens from %016x follows one up to %016x", ErrInvalid, lo, all[n-1].Hi)
		case n == maxDropRanges:
			return nil, fmt.Errorf("%w: more than %d ranges of tokens", ErrInvalid, maxDropRanges)
		}
		all = append(all, base.Span{Lo: lo, Hi: hi})
	}
	return base.Spans(nil).With(all...), nil
}

// A dropPlan lists the changes that remove token ranges from tables.
type dropPlan struct {
	edit    manifest.Edit
	runs    []*run       // runs that lose records
	removed []*tableFile // tables that are dropped entirely
}

func (d *dropPlan) applyTo(v *version) {
	for _, f := range d.removed {
		f.obsolete.Store(true)
	}
	for _, r := range d.runs {
		v.replaceRuns([]*run{r}, slices.DeleteFunc(slices.Clone(r.files), func(f *tableFile) bool {
			return f.obsolete.Load()
		}))
	}
}

func (d *dropPlan) isEmpty() bool { return len(d.runs) == 0 && len(d.edit.ClearDamage) == 0 }

// planDrop plans the removal of the given token ranges. Applying the plan replaces every sorted run that loses
// records, so a compaction that is reading such a run must discard its output. The caller holds t.editLock.
func (t *Tree) planDrop(set base.Spans) *dropPlan {
	d := &dropPlan{}
	state := t.manifest.State()
	for _, x := range state.Damaged {
		for _, span := range set.Overlapping(x.Span) {
			d.edit.ClearDamage = append(d.edit.ClearDamage, manifest.FileSpan{File: x.File, Span: span})
		}
	}
	v := t.acquireVersion(0)
	defer t.releaseVersion(v, 0)
	for _, s := range v.slices {
		for _, r := range s {
			before := len(d.edit.Drop) + len(d.removed)
			for _, f := range r.files {
				if spans := set.Overlapping(f.span()); len(spans) > 0 {
					d.dropFromTable(f, f.remainingSpans(v.dropped[f.ID]), spans)
					f.awaitsNextChunk.Store(false)
				}
			}
			if len(d.edit.Drop)+len(d.removed) > before {
				d.runs = append(d.runs, r)
			}
		}
	}
	return d
}

// dropFromTable plans the removal of spans from table f. If they cover all the token ranges that f still has (given
// in remaining), the whole table is removed.
func (d *dropPlan) dropFromTable(f *tableFile, remaining, spans base.Spans) {
	if len(remaining.Without(spans...)) == 0 {
		d.removed = append(d.removed, f)
		d.edit.Remove = append(d.edit.Remove, f.ID)
		return
	}
	for _, span := range spans {
		if len(remaining.Overlapping(span)) > 0 {
			d.edit.Drop = append(d.edit.Drop, manifest.FileSpan{File: f.ID, Span: span})
		}
	}
}

// span returns the table's token range.
func (f *tableFile) span() base.Span { return base.Span{Lo: f.MinToken, Hi: f.MaxToken} }

// remainingSpans returns the table's token range without the dropped spans.
func (f *tableFile) remainingSpans(dropped base.Spans) base.Spans {
	return base.Spans{f.span()}.Without(dropped...)
}

// droppedRecords estimates how many of the table's records lie in dropped ranges.
func (v *version) droppedRecords(f *tableFile) uint64 {
	return uint64(float64(f.Count) * v.droppedFraction(f))
}

// isDropped reports whether the token's records in the table were dropped.
func (v *version) isDropped(f *tableFile, token uint64) bool {
	return v.dropped != nil && v.dropped[f.ID].Contains(token)
}

// firstVisibleToken returns the first token from lo to hi that was not dropped from the table. It reports
// false if all of them were.
func (v *version) firstVisibleToken(f *tableFile, lo, hi uint64) (uint64, bool) {
	dropped := v.dropped[f.ID].Overlapping(base.Span{Lo: lo, Hi: lo})
	if len(dropped) == 0 {
		return lo, true
	}
	return dropped[0].Hi + 1, dropped[0].Hi < hi
}

// isAnyDropped reports whether any of the table's tokens from lo to hi were dropped.
func (v *version) isAnyDropped(f *tableFile, lo, hi uint64) bool {
	return len(v.dropped[f.ID].Overlapping(base.Span{Lo: lo, Hi: hi})) > 0
}

// A trim rewrites one table without its dropped ranges. The output replaces the table within its run. This frees
// space even if the volume is too full to compact the whole keyspace slice.

// minTrimFraction is the fraction of a table's bytes that must lie in dropped ranges before an idle tree rewrites
// the table.
const minTrimFraction = 0.01

// pickTableToTrim returns a job that rewrites one table without its dropped token ranges, or nil. It picks the
// table that frees the most bytes.
//
// It prefers tables that are no larger than the available disk space. The rewrite of a larger table might run out
// of space and be picked again each time, so that no other table would ever be rewritten.
func (t *Tree) pickTableToTrim(v *version, availableBytes int64) *compactionJob {
	availableBytes += t.space.fileBytes.Load()
	sure := t.bestTableToTrim(v, func(bytes, _ int64) bool { return bytes <= availableBytes })
	if sure != nil {
		return sure
	}
	return t.bestTableToTrim(v, func(bytes, freedBytes int64) bool { return bytes-freedBytes <= availableBytes })
}

// bestTableToTrim returns the job that frees the most dropped bytes by rewriting a single table, or nil. It
// considers only tables that the fits function accepts.
func (t *Tree) bestTableToTrim(v *version, fits func(bytes, freedBytes int64) bool) (j *compactionJob) {
	refusingPuts := t.space.refusingPuts.Load()
	if len(v.dropped) == 0 || (!refusingPuts && !t.pacer.activity.idle.Load()) {
		return nil
	}
	settling := t.shouldSettle()
	bestGain := 0.0
	for s, runs := range v.slices {
		for _, r := range runs {
			for _, f := range r.files {
				share := v.droppedFraction(f)
				due := share >= minTrimFraction && (settling || !f.awaitsNextChunk.Load())
				if refusingPuts {
					// Skip tables in the cold directory. They would be rewritten to the main volume, which is
					// nearly full.
					due = !f.Cold
				}
				if freedBytes := share * float64(f.Bytes); due && freedBytes > bestGain && fits(int64(f.Bytes), int64(freedBytes)) {
					bestGain = freedBytes
					j = &compactionJob{slice: s, runs: []*run{r}, level: r.level, reclaimsSpace: true, table: f}
				}
			}
		}
	}
	return j
}

// trimTable rewrites j.table without its dropped ranges. It keeps all other records, even tombstones, so the record
// cache stays valid.
func (t *Tree) trimTable(j *compactionJob) error {
	f := j.table
	began := t.timeSinceOpen()
	t.stats.readBytes.Add(f.Bytes)
	m := t.newMerger([]cursor{&runCursor{v: j.v, files: []*tableFile{f}, hi: math.MaxUint64, background: true}})
	out := runWriter{t: t, level: j.level, cold: j.cold, bytes: j.runs[0].bytes, slice: j.slice, run: f.Run}
	p := t.newCompactionPacer(f.Bytes)
	err := t.mergeInto(&out, m, j, true, nil, p)
	p.done()
	if err = errors.Join(err, m.Close()); err != nil {
		return out.abandon(err)
	}
	result, err := out.finish()
	if err != nil {
		return out.abandon(err)
	}
	i := CompactionInfo{Slice: j.slice, Runs: 1, Level: int(j.level), ReadBytes: f.Bytes, Tables: len(result)}
	drops := dropPlan{edit: manifest.Edit{Remove: []uint64{f.ID}}, removed: []*tableFile{f}}
	for _, g := range result {
		g.walCopiesUntil = f.walCopiesUntil
		drops.edit.Add = append(drops.edit.Add, g.Table)
		i.WrittenBytes += g.Bytes
	}
	if err := t.installCompaction(j.runs, result, &drops, cacheInvalidationSet{}); err != nil {
		return out.abandon(err)
	}
	t.stats.compactedBytes.Add(i.WrittenBytes)
	t.stats.compactions.Add(1)
	i.Took = t.timeSinceOpen() - began
	notifyListener(t.o.Logger, t.o.Events.Compacted, i)
	wake(t.flushSignal)
	return nil
}

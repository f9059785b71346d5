package lsm

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"example.com/kvstore/lsm/internal/base"
)

// The deleted keys of a group lie side by side, so every scan of the group has to skip all of them, even
// if they are too few bytes to justify a compaction of their slice. Scans therefore count this clutter.
// Once skipping it has cost about as much as removing it would, the memtables are flushed and only the
// group's token range is compacted. The cost depends on the group, not on the data around it.

const (
	// A scan reports clutter if it has skipped at least minSkippedBytes of purgeable records, and these
	// were at least 1/rewritePerSkippedByte of what it read.
	minSkippedBytes = 16 << 10
	// rewritePerSkippedByte is how many bytes may be rewritten in the background to save scans one byte.
	rewritePerSkippedByte = 8
	// maxTrackedGroups limits the groups that are tracked. Reports about further groups are ignored.
	maxTrackedGroups = 1024
	// maxGroupCompactions limits the groups that are compacted after one survey.
	maxGroupCompactions = 64
)

// groupGarbage is what scans have reported about one group since it was last compacted.
type groupGarbage struct {
	span    base.Span // from the group's first token to the last one that a scan has reached
	skipped int64     // bytes of purgeable records, summed over all scans
}

// A scanTally counts what one scan within a group has read.
type scanTally struct {
	reached uint64 // the last token that the scan has covered
	bytes   int64
	skipped int64 // the part of bytes that is purgeable
}

func (s *scanTally) add(r *Record, purgeable bool) {
	s.reached = r.Token
	s.bytes += int64(approxRecordSize(r))
	if purgeable {
		s.skipped += int64(approxRecordSize(r))
	}
}

// isWithinGroup reports whether the tokens from lo to hi are a group's range, or a part of one.
func isWithinGroup(lo, hi uint64) bool { return lo < hi && lo>>32 == hi>>32 && lo < FirstSystemToken }

// noteGroupGarbage records the tally of a scan that has ended.
func (t *Tree) noteGroupGarbage(scan *scanTally) {
	if scan.skipped < max(minSkippedBytes, scan.bytes/rewritePerSkippedByte) {
		return
	}
	first := scan.reached &^ math.MaxUint32
	t.mu.Lock()
	defer t.mu.Unlock()
	c, tracked := t.mu.groupGarbage[first]
	if !tracked && len(t.mu.groupGarbage) >= maxTrackedGroups {
		return
	}
	if t.mu.groupGarbage == nil {
		t.mu.groupGarbage = map[uint64]groupGarbage{}
	}
	c.span = base.Span{Lo: first, Hi: max(c.span.Hi, scan.reached)}
	c.skipped += scan.skipped
	t.mu.groupGarbage[first] = c
}

// scheduleGroupCompactions flushes the memtables and schedules compactions of the groups whose clutter is worth it.
func (t *Tree) scheduleGroupCompactions() {
	due := t.groupsWorthCompacting()
	if len(due) == 0 {
		return
	}
	// A compaction purges nothing that a memtable or the log may still hold.
	if err := t.flushAndReleaseLog(); err != nil {
		return // The next survey tries again.
	}
	t.mu.Lock()
	t.mu.dueGroups = due
	t.mu.Unlock()
	wake(t.compactSignal)
}

// groupsWorthCompacting returns the groups that are worth a compaction, worst first. It returns none until they
// are together worth a flush as well.
func (t *Tree) groupsWorthCompacting() []groupGarbage {
	v := t.acquireVersion(0)
	if v == nil {
		return nil
	}
	defer t.releaseVersion(v, 0)
	t.mu.Lock()
	due := slices.Collect(maps.Values(t.mu.groupGarbage))
	if len(due) >= maxTrackedGroups {
		t.mu.groupGarbage = nil // Groups that are no longer scanned must not keep others out.
	}
	t.mu.Unlock()

	due = slices.DeleteFunc(due, func(c groupGarbage) bool {
		// A range that is too large for one compaction is left to the samples.
		bytes := v.bytesIn(v.slices[t.sliceIndex(c.span.Lo)], c.span)
		return int64(bytes) > rewritePerSkippedByte*c.skipped || t.needsChunking(bytes)
	})
	var skipped int64
	for _, c := range due {
		skipped += c.skipped
	}
	if v.unflushedBytes() > rewritePerSkippedByte*skipped {
		return nil
	}
	slices.SortFunc(due, func(a, b groupGarbage) int {
		return cmp.Or(cmp.Compare(b.skipped, a.skipped), cmp.Compare(a.span.Lo, b.span.Lo))
	})
	return due[:min(len(due), maxGroupCompactions)]
}

// takeGroupJobLocked removes the first due group that can be compacted now from the list, and returns
// its job, or nil. The job reads the group's range from every run of the slice and writes a run of
// level 0. The caller holds t.mu.
func (t *Tree) takeGroupJobLocked(v *version, available int64) *compactionJob {
	for i, c := range t.mu.dueGroups {
		slice := t.sliceIndex(c.span.Lo)
		runs := v.slices[slice]
		busy := slices.ContainsFunc(runs, func(r *run) bool { return t.mu.busy[r] })
		if busy || len(runs) == 0 || int64(v.bytesIn(runs, c.span)) > available {
			continue
		}
		t.mu.dueGroups = slices.Delete(t.mu.dueGroups, i, i+1)
		delete(t.mu.groupGarbage, c.span.Lo)
		return &compactionJob{slice: slice, runs: runs, span: c.span, group: true}
	}
	return nil
}

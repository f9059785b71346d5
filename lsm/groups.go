package lsm

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"example.com/kvstore/lsm/internal/base"
)

// A key group is a set of keys with adjacent tokens. Every scan of a group has to skip all of its tombstones, even
// if they are too few to trigger a regular compaction. Scans therefore count the garbage that they skip. Once
// skipping it has cost about as much as removing it would, the memtables are flushed and only the group's token
// range is compacted. The cost depends on the size of the group, not on the data around it.

const (
	// A scan reports the tombstones and expired records that it skipped only if they total at least
	// minSkippedBytes.
	minSkippedBytes = 16 << 10
	// A token range is compacted once scans have wasted enough work on its tombstones. Each byte that they skipped
	// justifies rewriting rewritePerSkippedByte bytes.
	rewritePerSkippedByte = 8
	// maxTrackedGroups limits the number of key groups (sets of adjacent keys) whose garbage is tracked. Garbage
	// that scans find in further groups is ignored.
	maxTrackedGroups = 1024
	// maxGroupCompactions limits the number of key groups compacted in one sampling interval.
	maxGroupCompactions = 64
)

// keyGroupGarbage counts the garbage that scans have skipped in one key group, a set of adjacent keys. The count
// restarts when the group is scheduled for compaction, and when that compaction begins.
type keyGroupGarbage struct {
	// span runs from the group's first token to the highest token that a scan has reached.
	span    base.Span
	skipped int64 // bytes of purgeable records, summed over all scans
}

// A keyGroupScanStats counts the bytes that one scan of a key group has read and skipped.
type keyGroupScanStats struct {
	reached uint64 // the last token that the scan has covered
	bytes   int64
	// skipped is the size of the purgeable records that the scan read.
	skipped int64
}

func (s *keyGroupScanStats) add(r *Record, purgeable bool) {
	s.reached = r.Token
	s.bytes += int64(approxRecordSize(r))
	if purgeable {
		s.skipped += int64(approxRecordSize(r))
	}
}

// isWithinKeyGroup reports whether the range from lo to hi has several tokens and lies within one key group. The
// tokens of a key group share their upper 32 bits.
func isWithinKeyGroup(lo, hi uint64) bool {
	return lo < hi && lo>>32 == hi>>32 && lo < FirstSystemToken
}

// noteKeyGroupGarbage adds the garbage that a finished scan skipped to the total of its key group.
func (t *Tree) noteKeyGroupGarbage(scan *keyGroupScanStats) {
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
		t.mu.groupGarbage = map[uint64]keyGroupGarbage{}
	}
	c.span = base.Span{Lo: first, Hi: max(c.span.Hi, scan.reached)}
	c.skipped += scan.skipped
	t.mu.groupGarbage[first] = c
}

// scheduleKeyGroupCompactions flushes the memtables and schedules compactions of the key groups with enough garbage.
func (t *Tree) scheduleKeyGroupCompactions() {
	due := t.keyGroupsWorthCompacting()
	if len(due) == 0 {
		return
	}
	// Flush first, because a compaction cannot purge a key that a memtable or the WAL may still hold.
	if err := t.flushAndReleaseLog(); err != nil {
		return // samplingLoop retries in its next interval.
	}
	t.mu.Lock()
	t.mu.dueGroups = due
	// Reset the garbage counts now, because the compactions may never run, for example on a full volume. Counts
	// that stayed high would trigger a useless flush in every sampling interval.
	for _, c := range due {
		delete(t.mu.groupGarbage, c.span.Lo)
	}
	t.mu.Unlock()
	wake(t.compactSignal)
}

// keyGroupsWorthCompacting returns the key groups (sets of adjacent keys) with enough garbage for a compaction,
// worst first. Compacting them requires a flush, so it returns nil if their total garbage is too small to justify
// one.
func (t *Tree) keyGroupsWorthCompacting() []keyGroupGarbage {
	v := t.acquireVersion(0)
	if v == nil {
		return nil
	}
	defer t.releaseVersion(v, 0)
	t.mu.Lock()
	due := slices.Collect(maps.Values(t.mu.groupGarbage))
	if len(due) >= maxTrackedGroups {
		// The map is full, so clear it. Otherwise key groups that are no longer scanned would prevent new ones from
		// being tracked.
		t.mu.groupGarbage = nil
	}
	t.mu.Unlock()

	due = slices.DeleteFunc(due, func(c keyGroupGarbage) bool {
		// Skip a key group if rewriting it would cost more than its garbage justifies. Also skip a group that is
		// too large for one compaction. The periodic garbage sampling covers those.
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
	slices.SortFunc(due, func(a, b keyGroupGarbage) int {
		return cmp.Or(cmp.Compare(b.skipped, a.skipped), cmp.Compare(a.span.Lo, b.span.Lo))
	})
	return due[:min(len(due), maxGroupCompactions)]
}

// takeKeyGroupCompactionLocked dequeues the first compaction of a key group (a set of adjacent keys) that can start
// now, or returns nil. The job merges the group's token range from all runs into a level 0 run. The caller holds
// t.mu.
func (t *Tree) takeKeyGroupCompactionLocked(v *version, availableBytes int64) *compactionJob {
	for i, c := range t.mu.dueGroups {
		slice := t.sliceIndex(c.span.Lo)
		runs := v.slices[slice]
		busy := slices.ContainsFunc(runs, func(r *run) bool { return t.mu.busy[r] })
		if busy || len(runs) == 0 || int64(v.bytesIn(runs, c.span)) > availableBytes {
			continue
		}
		t.mu.dueGroups = slices.Delete(t.mu.dueGroups, i, i+1)
		delete(t.mu.groupGarbage, c.span.Lo)
		return &compactionJob{slice: slice, runs: runs, span: c.span, keyGroupOnly: true}
	}
	return nil
}

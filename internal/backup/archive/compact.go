package archive

import (
	"cmp"
	"context"
	"slices"
	"time"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/internal/store"
)

const (
	// SegmentsPerCompaction is the number of log segments of one level that are compacted into one segment of the next
	// level.
	SegmentsPerCompaction = 16
	// If a normal compaction would have at least largeCompactionBytes of input, it takes in more log segments, up
	// to segmentsPerLargeCompaction. Its output is then usually large enough to need no further compaction.
	largeCompactionBytes       = 32 << 20
	segmentsPerLargeCompaction = 64
	// finalSegmentBytes is the size from which a log segment is not compacted again.
	finalSegmentBytes = 128 << 20
	// maxCompactionBytes limits the total size of the log segments that are compacted into one.
	maxCompactionBytes = 1 << 30
	// compactionReadAheadBytes limits how much of its input a compaction prefetches.
	compactionReadAheadBytes = 4 << 20
)

// RetentionGracePeriod returns how long history is kept beyond the given retention period. It also limits the time span of a
// compacted log segment, so that the segment can be pruned on schedule.
func RetentionGracePeriod(retention time.Duration) time.Duration {
	return min(retention/7, 24*time.Hour)
}

// NextSegmentsToCompact chooses consecutive log segments of one node to compact, or returns nil. Small compactions
// go first, because they remove the most objects for their cost. ended is true if no more segments will follow.
func NextSegmentsToCompact(segments []*Upload, ended bool, retention time.Duration) []*Upload {
	due := dueCompactions(segments, ended, retention)
	if len(due) == 0 {
		return nil
	}
	firstSmall := slices.IndexFunc(due, func(inputs []*Upload) bool { return !IsLargeCompaction(inputs) })
	return due[max(firstSmall, 0)]
}

// CountSegmentsToCompact returns how many segments of a log that is still growing are due for compaction. The
// second result leaves out the inputs of large compactions (see IsLargeCompaction).
func CountSegmentsToCompact(segments []*Upload, retention time.Duration) (all, small int) {
	for _, inputs := range dueCompactions(segments, false, retention) {
		all += len(inputs)
		if !IsLargeCompaction(inputs) {
			small += len(inputs)
		}
	}
	return all, small
}

// IsLargeCompaction reports whether the inputs total at least largeCompactionBytes. Such a compaction yields to
// other work.
func IsLargeCompaction(inputs []*Upload) bool {
	var bytes int64
	for _, u := range inputs {
		bytes += u.Bytes
	}
	return bytes >= largeCompactionBytes
}

// dueCompactions returns the groups of log segments that should each be compacted into one, oldest first.
//
// A group normally has segments of one level. Levels may be mixed if the group cannot grow any more, because the
// log has ended or the next segment is too large to compact.
func dueCompactions(segments []*Upload, ended bool, retention time.Duration) (due [][]*Upload) {
	for len(segments) > 0 {
		end := slices.IndexFunc(segments, func(u *Upload) bool { return u.Bytes >= finalSegmentBytes })
		isClosed := ended || end >= 0
		if end < 0 {
			end = len(segments)
		}
		groups := groupSegmentsForCompaction(segments[:end], false, retention)
		if groups == nil && isClosed {
			groups = groupSegmentsForCompaction(segments[:end], true, retention)
		}
		due = append(due, groups...)
		segments = segments[min(end+1, len(segments)):]
	}
	return due
}

// groupSegmentsForCompaction returns disjoint runs of segments that are each worth compacting into one.
func groupSegmentsForCompaction(segments []*Upload, mixLevels bool, retention time.Duration) (groups [][]*Upload) {
	for len(segments) > 0 {
		n, full := countSegmentsForOneCompaction(segments, mixLevels, retention)
		switch {
		case (n >= 3 && full) || (n >= 2 && mixLevels):
			groups = append(groups, segments[:n])
		case full:
			n = 1
		}
		segments = segments[n:]
	}
	return groups
}

// countSegmentsForOneCompaction returns how many of the leading segments fit into one compaction, and whether that
// compaction has reached a limit.
func countSegmentsForOneCompaction(segments []*Upload, mixLevels bool, retention time.Duration) (n int, full bool) {
	first := segments[0]
	maxSpan := max(RetentionGracePeriod(retention), time.Minute).Milliseconds()
	var bytes int64
	for _, u := range segments {
		follows := n == 0 || u.From == segments[n-1].Through
		alike := u.IsFromLegacyVersion() == first.IsFromLegacyVersion() && (u.Level == first.Level || mixLevels)
		if !follows || !alike {
			break
		}
		bytes += u.Bytes
		if bytes > maxCompactionBytes || (bytes > 0 && u.Through-first.From > maxSpan) {
			return n, true
		}
		n++
		if n == segmentsPerLargeCompaction || (n == SegmentsPerCompaction && bytes < largeCompactionBytes) {
			return n, true
		}
	}
	return n, false
}

// CompactLogSegments uploads one log segment that contains all the records of the given segments, and reads it back. It
// does not delete its inputs.
func (r *BucketClient) CompactLogSegments(ctx context.Context, segments []*Upload, uploadID uint64, pause func() error) (*Upload, error) {
	if invariants.Enabled {
		assertSegmentsContiguous(segments)
	}
	last := segments[len(segments)-1]
	name := last.Name
	name.From = segments[0].From
	name.Random = uploadID
	name.N = 0
	w := r.NewWriter(ctx, name)
	f := r.newPagePrefetcher(ctx)
	defer w.Abandon()
	defer f.Close()
	w.ReadBack = true
	w.Pause = pause
	w.Header = Header{
		StreamBegan:   last.StreamBegan,
		Idle:          last.Idle,
		Closed:        last.Closed,
		Every:         last.Every,
		LastBackupEnd: last.LastBackupEnd,
		RunID:         last.RunID,
		DurableStamp:  last.DurableStamp,
	}
	w.Level = 1 + slices.MaxFunc(segments, func(a, b *Upload) int { return cmp.Compare(a.Level, b.Level) }).Level
	var cursors []*cursor
	for _, u := range segments {
		w.EpochMarkers = appendEpochMarkers(w.EpochMarkers, u.EpochMarkers)
		w.Clock = max(w.Clock, u.Clock)
		w.Keep = max(w.Keep, u.Keep)
		cursors = append(cursors, f.openCursor(u, acceptAllTokens, compactionReadAheadBytes/max(len(segments), SegmentsPerCompaction)))
	}
	if err := mergeCursors(cursors, 0, store.LastToken, func(c *cursor) error { return w.addEncoded(c.token, c.encoded) }); err != nil {
		return nil, err
	}
	return w.Finish()
}

// Delete removes an upload's head object and then its parts.
func (r *BucketClient) Delete(ctx context.Context, u *Upload) error {
	err := r.delete(ctx, u.String())
	for i := 0; i < len(u.Parts) && err == nil; i++ {
		err = r.delete(ctx, u.partName(i).String())
	}
	return err
}

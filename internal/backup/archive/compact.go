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

// NextSegmentsToCompact chooses consecutive log segments of one node to compact, or returns nil. It normally combines
// only segments of the same compaction level. If ended is true, no more segments will follow, so levels may be
// mixed.
func NextSegmentsToCompact(segments []*Upload, ended bool, retention time.Duration) []*Upload {
	for first := range segments {
		n := 0
		bytes := int64(0)
		full := false
		for _, u := range segments[first:] {
			follows := n == 0 || u.From == segments[first+n-1].Through
			alike := u.IsFromLegacyVersion() == segments[first].IsFromLegacyVersion() && (u.Level == segments[first].Level || ended)
			if !follows || !alike {
				break
			}
			bytes += u.Bytes
			full = bytes > maxCompactionBytes || (bytes > 0 && u.Through-segments[first].From > max(RetentionGracePeriod(retention), time.Minute).Milliseconds())
			if full || n == SegmentsPerCompaction {
				break
			}
			n++
		}
		if n == SegmentsPerCompaction || (n >= 3 && full) || (n >= 2 && ended) {
			return segments[first : first+n]
		}
	}
	return nil
}

// CompactLogSegments uploads one log segment that contains all the records of the given segments, and reads it back. It
// does not delete its inputs.
func (r *Remote) CompactLogSegments(ctx context.Context, segments []*Upload, uploadID uint64, pause func() error) (*Upload, error) {
	if invariants.Enabled {
		checkSegmentsContiguous(segments)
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
		cursors = append(cursors, f.openCursor(u, allTokens, compactionReadAheadBytes/SegmentsPerCompaction))
	}
	if err := mergeCursors(cursors, 0, store.LastToken, func(c *cursor) error { return w.addEncoded(c.token, c.encoded) }); err != nil {
		return nil, err
	}
	return w.Finish()
}

// Delete removes an upload's head object and then its parts.
func (r *Remote) Delete(ctx context.Context, u *Upload) error {
	err := r.delete(ctx, u.String())
	for i := 0; i < len(u.Parts) && err == nil; i++ {
		err = r.delete(ctx, u.partName(i).String())
	}
	return err
}

package wal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// This file decides whether a log whose first segment has no commit group has lost data.
//
// Releases up to 0.5.0 could leave such a segment without losing anything. If the sync of a segment's first group
// failed, the next Open still found the group in the page cache, and could record the segment as the log's first.
// After a reboot the group was gone. That was harmless: either Open had rewritten the group at the start of a later
// segment, or the volume was full and the group had no records.
//
// A real loss must not be mistaken for this case. So the segment's own header must be valid, and the file must have
// its recorded length. The segment's salt, a number that marks each of its groups, may mark only the group that was
// rewritten.
//
// One of the following kinds of evidence is also required. The "next group" is the first group found in a later
// segment.
//   - The empty segment still contains the next group's header.
//   - The next group follows the end of the log that Close recorded in an already flushed segment.
//   - The next group follows the last group of an already flushed segment whose bytes still exist.
//   - A table is newer than the next group's segment. A restart with free space leaves such a table.
//   - No segment has a group, and Close recorded that the log ended before its first segment.
//
// The last two kinds of evidence do not rule out a disk that lost writes after confirming their syncs. Replay
// therefore reports the skipped segment, and its caller must warn about it.
//
// Without evidence, the directory looks exactly as it would after lost writes. Only the operator knows whether a
// sync failed, and confirms that by creating an empty marker file next to the segment.

// An emptyFirstSegment describes the log's first segment when it has no valid commit group.
type emptyFirstSegment struct {
	name string
	// damage is the corruption error to return unless there is evidence that nothing was lost.
	damage error
	// header holds the unverified bytes where the first commit group header should be.
	header groupHeader
	// torn is set if the header contains the segment's salt, which shows that a commit group was partly written.
	torn bool
}

// errorWithAdvice returns the corruption error with instructions for the operator. It is used when there is no
// evidence for or against data loss.
func (u *emptyFirstSegment) errorWithAdvice() error {
	return fmt.Errorf("%w. But if release 0.5.0 or an earlier one reported a failed sync here and was restarted on a full volume, "+
		"nothing is lost: create the empty file %s, and start again", u.damage, u.name+base.EmptySuffix)
}

// checkEmptyFirstSegment handles a first segment that has no valid commit group. It returns corruptErr if the
// segment shows signs of having had groups. Otherwise replay continues, and decides later whether the segment may
// be skipped.
func (r *replayer) checkEmptyFirstSegment(s *segmentFile, corruptErr error) error {
	closedWithGroups := r.closed.Segment == s.number
	if s.size < s.length || closedWithGroups {
		return corruptErr
	}
	u := &emptyFirstSegment{name: s.name, damage: corruptErr}
	b, err := s.bytes(headBytes, GroupHeaderBytes)
	if err != nil {
		return s.wrapReadError(err)
	}
	if len(b) == GroupHeaderBytes {
		u.header, _ = decodeGroupHeader(b)
		u.torn = u.header.salt == s.salt
	}
	salted, err := s.containsSalt(s.salt, headBytes+GroupHeaderBytes)
	if err != nil {
		return s.wrapReadError(err)
	}
	if salted {
		return corruptErr
	}
	r.emptyFirst = u
	r.out.Live = append(r.out.Live, s.number)
	return nil
}

// skipEmptyFirstSegment lets the log begin with g, the first commit group of a later segment. It returns a
// corruption error if groups before g may have been lost.
func (r *replayer) skipEmptyFirstSegment(g groupHeader, segment uint64) error {
	u := r.emptyFirst
	if u.torn {
		replaces := u.header.sequence == g.sequence && u.header.previous == g.previous
		if !replaces {
			return u.damage
		}
	} else {
		evident, err := r.isLogCompleteBefore(g, segment)
		if err != nil {
			return err
		}
		if !evident && !r.extent.DeclaredEmpty {
			u.damage = u.errorWithAdvice()
			return u.damage
		}
	}
	r.emptyFirst = nil
	r.out.SkippedEmptyFirst = true
	return nil
}

// isLogCompleteBefore reports whether there is evidence that no commit group was lost before g, the first group of
// the given segment.
func (r *replayer) isLogCompleteBefore(g groupHeader, segment uint64) (bool, error) {
	closed := r.extent.Closed
	if closed.Segment != 0 && closed.Segment < r.extent.From && closed.Sequence+1 == g.sequence {
		return true, nil
	}
	mayFollowCorruptGroup := r.emptyFirst.header.sequence+1 == g.sequence
	if r.extent.NewestTable > segment && !mayFollowCorruptGroup {
		return true, nil
	}
	return followsFlushedSegment(r.rereader.fs, r.rereader.dir, r.extent.From, g)
}

// finishWithEmptyLog returns Replay's result for a log without any usable commit group. It reports corruption
// unless there is evidence that nothing was lost. damaged says whether replay has rejected a later segment as
// corrupt.
func (r *replayer) finishWithEmptyLog(damaged bool) (ReplayResult, error) {
	u := r.emptyFirst
	from := r.extent.From
	closedWithGroups := r.closed.Segment != 0
	if damaged || u.torn || closedWithGroups {
		return ReplayResult{Damaged: from}, u.damage
	}
	if !r.extent.ClosedBeforeFrom && !r.extent.DeclaredEmpty {
		return ReplayResult{Damaged: from}, u.errorWithAdvice()
	}
	// Continue from the sequence number that Close recorded. If the process crashes before the empty segment is
	// released, the next recovery sees no gap in the numbers and knows that nothing was lost.
	return ReplayResult{At: Position{Sequence: r.extent.Closed.Sequence}, Live: r.out.Live, SkippedEmptyFirst: true}, nil
}

// followsFlushedSegment reports whether g was written directly after a commit group in an already flushed segment.
// That segment may still be waiting to be recycled, or its bytes may remain at the end of a recycled file.
func followsFlushedSegment(fs vfs.FS, dir string, firstLiveSegment uint64, g groupHeader) (bool, error) {
	names, err := fs.List(dir)
	if err != nil {
		return false, fmt.Errorf("lsm: listing the directory: %w", err)
	}
	for _, name := range names {
		number, isSegment := base.ParseLogName(name)
		if !isSegment {
			continue
		}
		s, err := openSegment(fs, dir, number)
		if err != nil {
			return false, err
		}
		found, err := s.containsCommitGroupBefore(g, firstLiveSegment)
		if err = errors.Join(err, s.f.Close()); err != nil {
			return false, s.wrapReadError(err)
		}
		if found {
			return true, nil
		}
	}
	return false, nil
}

// containsCommitGroupBefore reports whether this file still contains the commit group that directly precedes g, left
// over from a segment that was already flushed. It compares only headers. Checksums cannot be verified, because
// they include the file number, which recycling changes.
//
// The search skips the file's first group, because that group may have a duplicate. Recovery copies unsynced groups
// to the start of a new segment, so a copy of a first group can have the same offset and sequence number. A match
// would not show whether g follows the original or a copy in a lost segment.
func (s *segmentFile) containsCommitGroupBefore(g groupHeader, firstLiveSegment uint64) (bool, error) {
	head, err := s.bytes(0, headBytes)
	if err != nil {
		return false, err
	}
	salt, _, badHead := decodeSegmentHead(head, s.number, s.name)
	if badHead != nil {
		return false, nil
	}
	// The commit group before g ended at this offset. The file may now be shorter, if it was recycled.
	end := int64(g.previous)
	for off := int64(headBytes + GroupHeaderBytes); off+GroupHeaderBytes <= min(end, s.size); off++ {
		b, err := s.bytes(off, GroupHeaderBytes)
		if err != nil {
			return false, err
		}
		before, _ := decodeGroupHeader(b)
		released := s.number < firstLiveSegment || before.salt != salt
		inPlace := before.previous == uint64(off) && off+before.bytes() == end
		if released && inPlace && before.sequence+1 == g.sequence {
			return true, nil
		}
	}
	return false, nil
}

// containsSalt reports whether salt appears anywhere at or after off.
func (w *readWindow) containsSalt(salt uint64, off int64) (bool, error) {
	mark := binary.LittleEndian.AppendUint64(nil, salt)
	for ; off < w.size; off += windowBytes - int64(len(mark)) {
		b, err := w.bytes(off, windowBytes)
		if err != nil {
			return false, err
		}
		if bytes.Contains(b, mark) {
			return true, nil
		}
	}
	return false, nil
}

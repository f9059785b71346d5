package wal

import (
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/lsm/internal/audit"
	"example.com/kvstore/lsm/vfs"
)

// CheckDurable asserts that commit group b, which is about to become visible or be acknowledged, is the last in the
// log, and that it and all earlier groups would survive a power failure. It is used under the "invariants" build
// tag.
func (w *Writer) CheckDurable(b []byte) {
	if len(b) > GroupHeaderBytes {
		g, _ := decodeGroupHeader(b)
		if g.sequence != w.at.Sequence || g.bytes() != int64(len(b)) {
			invariants.Check(false, "group-chain", "a group of %d bytes counts as durable, but is not the last that was written", len(b))
		}
	}
	checkDurable(w.file, w.number, w.off, "a group counts as durable")
}

// checkDurableBeforeRotate asserts that the current segment and the header of the next segment s are durable before
// anything is committed to s. Otherwise a crash could tear them, and recovery would report corruption because valid
// data follows.
func (w *Writer) checkDurableBeforeRotate(s *segment) {
	checkDurable(w.file, w.number, w.off, "the next segment begins")
	checkDurable(s.file, s.number, headBytes, "its first group is written")
}

// checkDurable checks that a segment has a durable name, and durable bytes up to end.
func checkDurable(f vfs.File, number uint64, end int64, occasion string) {
	s, audited := audit.DurabilityOf(f)
	if audited && (!s.DirEntryDurable || s.AtRisk.StartsBefore(end)) {
		invariants.Check(false, "group-chain", "segment %d must be durable up to %d when %s, but is %+v", number, end, occasion, s)
	}
}

// checkResumesAtDurableGroup asserts that new writes will follow a commit group that is known to be on disk. A
// readable group is not enough, since after a failed sync it may exist only in the page cache.
func (r *replayer) checkResumesAtDurableGroup(at Position) {
	proven := max(r.maxSynced, r.closed.Sequence)
	inSegment := at.Segment != 0 // Segment 0 means that writing resumes at the start of the log.
	invariants.Check(!inSegment || at.Sequence <= proven, "torn-or-damaged",
		"the log goes on behind group %d, but only those up to %d are known to be durable", at.Sequence, proven)
}

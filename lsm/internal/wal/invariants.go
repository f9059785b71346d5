package wal

import (
	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/lsm/internal/audit"
	"example.com/kvstore/lsm/vfs"
)

// CheckDurable checks that the group b, which is about to be shown or acknowledged, is the last one
// of the log, and that no power cut can take it or an earlier one. It is for the build tag "invariants".
func (w *Writer) CheckDurable(b []byte) {
	if len(b) > GroupHeaderBytes {
		g, _ := decodeGroup(b)
		if g.sequence != w.at.Sequence || g.bytes() != int64(len(b)) {
			invariants.Check(false, "group-chain", "a group of %d bytes counts as durable, but is not the last that was written", len(b))
		}
	}
	checkDurable(w.file, w.number, w.off, "a group counts as durable")
}

// checkDurableBeforeRotate checks what recovery assumes when it finds the first group of s. That group calls all
// earlier ones durable, so that a torn one would be taken for damage. And a bad head before it is damage too.
func (w *Writer) checkDurableBeforeRotate(s *segment) {
	checkDurable(w.file, w.number, w.off, "the next segment begins")
	checkDurable(s.file, s.number, headBytes, "its first group is written")
}

// checkDurable checks that a segment has a durable name, and durable bytes up to end.
func checkDurable(f vfs.File, number uint64, end int64, when string) {
	s, audited := audit.StateOf(f)
	if audited && (!s.Named || s.AtRisk.Before(end)) {
		invariants.Check(false, "group-chain", "segment %d must be durable up to %d when %s, but is %+v", number, end, when, s)
	}
}

// checkResumesAtDurableGroup checks that the log goes on behind a group that is on the disk for certain. A later one
// may have been read from pages that a failed sync has left in the system's cache.
func (r *replayer) checkResumesAtDurableGroup(at Position) {
	proven := max(r.maxSynced, r.closed.Sequence)
	inSegment := at.Segment != 0 // Otherwise the log goes on where the chain began.
	invariants.Check(!inSegment || at.Sequence <= proven, "torn-or-damaged",
		"the log goes on behind group %d, but only those up to %d are known to be durable", at.Sequence, proven)
}

package wal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// Releases up to 0.5.0 could make a segment the log's first although the sync of its first group had
// failed: the page cache still showed the group to the next Open. After a reboot that segment has a head
// and no group. Nothing is lost. Either that Open wrote the group again as the first of a later segment,
// or the volume was full and the group had no records.
//
// A segment whose groups were lost must not pass for such a one. So its head must verify, it must be as
// long as the head says, and its salt may stand only in the header of the very group that was written again.
// Beyond that it takes evidence. If a later segment has groups, the first of them leaves no room for lost ones when
//
//   - the unbegun segment still has the header of that same group,
//   - it follows the end that Close has recorded in a released segment, or
//   - it follows the last group of a released segment, whose bytes are still there.
//
// A table that is newer than the later segment counts too, since that is what a restart with room has left.
// If no segment has a group, the evidence is a Close that found the log's end before its first segment.
//
// That table and that Close are no proof against a disk that has lost writes although it confirmed their syncs. Replay
// therefore tells its caller, who must not keep quiet about it.
//
// Without any evidence the directory is just what lost writes would leave. Only the operator knows whether a
// sync has failed, and says so with an empty file beside the segment.

// An emptyFirstSegment segment is the log's first, and has no valid group.
type emptyFirstSegment struct {
	name   string
	damage error // what it is, unless there is evidence against that
	header group // the bytes in the place of its first group; not verified
	torn   bool  // they have the segment's salt
}

// errorWithAdvice is the error for an unbegun segment that shows no trace of a group, when there is no evidence either way.
func (u *emptyFirstSegment) errorWithAdvice() error {
	return fmt.Errorf("%w. But if release 0.5.0 or an earlier one reported a failed sync here and was restarted on a full volume, "+
		"nothing is lost: create the empty file %s, and start again", u.damage, u.name+base.EmptySuffix)
}

// checkEmptyFirstSegment returns damage if s, the log's first segment, shows that it had groups. Otherwise
// it leaves the verdict to skipEmptyFirstSegment, or to finishWithEmptyLog if no segment has any.
func (r *replayer) checkEmptyFirstSegment(s *segmentFile, damage error) error {
	closedWithGroups := r.closed.Segment == s.number
	if s.size < s.length || closedWithGroups {
		return damage
	}
	u := &emptyFirstSegment{name: s.name, damage: damage}
	b, err := s.bytes(headBytes, GroupHeaderBytes)
	if err != nil {
		return s.readError(err)
	}
	if len(b) == GroupHeaderBytes {
		u.header, _ = decodeGroup(b)
		u.torn = u.header.salt == s.salt
	}
	salted, err := s.containsSalt(s.salt, headBytes+GroupHeaderBytes)
	if err != nil {
		return s.readError(err)
	}
	if salted {
		return damage
	}
	r.emptyFirst = u
	r.out.Live = append(r.out.Live, s.number)
	return nil
}

// skipEmptyFirstSegment lets the chain begin with g, the first group of a segment, in place of the unbegun segment.
// It returns damage if g may follow groups that are lost.
func (r *replayer) skipEmptyFirstSegment(g group, segment uint64) error {
	u := r.emptyFirst
	if u.torn {
		replaces := u.header.sequence == g.sequence && u.header.previous == g.previous
		if !replaces {
			return u.damage
		}
	} else {
		evident, err := r.noGroupMissingBefore(g, segment)
		if err != nil {
			return err
		}
		if !evident && !r.extent.DeclaredEmpty {
			u.damage = u.errorWithAdvice()
			return u.damage
		}
	}
	r.emptyFirst = nil
	r.out.Unbegun = true
	return nil
}

// noGroupMissingBefore reports whether there is evidence that no group is missing before g, the first of a segment.
func (r *replayer) noGroupMissingBefore(g group, segment uint64) (bool, error) {
	closed := r.extent.Closed
	if closed.Segment != 0 && closed.Segment < r.extent.From && closed.Sequence+1 == g.sequence {
		return true, nil
	}
	mayFollowCorruptGroup := r.emptyFirst.header.sequence+1 == g.sequence
	if r.extent.NewestTable > segment && !mayFollowCorruptGroup {
		return true, nil
	}
	return followsReleasedSegment(r.rereader.fs, r.rereader.dir, r.extent.From, g)
}

// finishWithEmptyLog gives the result of a Replay in which no segment has stood in for the unbegun one. With
// damaged, a later segment was refused.
func (r *replayer) finishWithEmptyLog(damaged bool) (Recovered, error) {
	u := r.emptyFirst
	from := r.extent.From
	closedWithGroups := r.closed.Segment != 0
	if damaged || u.torn || closedWithGroups {
		return Recovered{Damaged: from}, u.damage
	}
	if !r.extent.ClosedBeforeFrom && !r.extent.DeclaredEmpty {
		return Recovered{Damaged: from}, u.errorWithAdvice()
	}
	// The next group follows the recorded end. So it is evidence by itself, if a crash leaves the unbegun segment the first.
	return Recovered{At: Position{Sequence: r.extent.Closed.Sequence}, Live: r.out.Live, Unbegun: true}, nil
}

// followsReleasedSegment reports whether g was written directly after a group of a segment below from. That segment
// may still wait to be recycled, or show behind the groups of its file's next use.
func followsReleasedSegment(fs vfs.FS, dir string, from uint64, g group) (bool, error) {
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
		found, err := s.hasReleasedPredecessor(g, from)
		if err = errors.Join(err, s.f.Close()); err != nil {
			return false, s.readError(err)
		}
		if found {
			return true, nil
		}
	}
	return false, nil
}

// hasReleasedPredecessor reports whether the file has the header of the group before g, from its use as a segment below from.
//
// The checksum cannot be verified, since a recycled file does not tell its former number. A first group does
// not count: recovery may have written it again in the segment that is now empty, where it ended at the same offset.
func (s *segmentFile) hasReleasedPredecessor(g group, from uint64) (bool, error) {
	head, err := s.bytes(0, headBytes)
	if err != nil {
		return false, err
	}
	salt, _, badHead := decodeHead(head, s.number, s.name)
	if badHead != nil {
		return false, nil
	}
	end := int64(g.previous) // Recycling may have cut the file before that.
	for off := int64(headBytes + GroupHeaderBytes); off+GroupHeaderBytes <= min(end, s.size); off++ {
		b, err := s.bytes(off, GroupHeaderBytes)
		if err != nil {
			return false, err
		}
		before, _ := decodeGroup(b)
		released := s.number < from || before.salt != salt
		inPlace := before.previous == uint64(off) && off+before.bytes() == end
		if released && inPlace && before.sequence+1 == g.sequence {
			return true, nil
		}
	}
	return false, nil
}

// containsSalt reports whether a salt stands anywhere from off on.
func (w *window) containsSalt(salt uint64, off int64) (bool, error) {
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

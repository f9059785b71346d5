package wal

import (
	"bytes"
	"encoding/binary"
)

// Releases up to 0.5.0 could make a segment the log's first although the sync of its first group had
// failed: the page cache still showed the group to the next Open. After a reboot that segment has a head
// and no group. Nothing is lost, since that Open wrote the group again as the first of a later segment.
//
// A segment whose groups were lost must not pass for such a one. So all of this has to hold:
//
//   - Its head verifies, and it is as long as the head says.
//   - Nothing in it has its salt, except for the header of the very group that was written again.
//   - A later segment has a valid first group, which does not follow what lies in the place of the missing one.
//   - A table is newer than that segment, since it took a flush after that Open to name the empty one.
//
// A disk that has lost every write to the segment, although it confirmed their syncs, may leave the same
// bytes. Replay therefore tells its caller, who must not keep quiet about it.
//
// On a full volume that Open began no segment, and the flush could come first. A reboot before the next
// flush then left no later segment, or none that a table is newer than. That is refused as damage, because
// it is just what any log looks like whose only segment has lost its writes.

// An unbegun segment is the log's first, and has no valid group.
type unbegun struct {
	damage error // what it is, unless a later segment stands in for it
	header group // the bytes in the place of its first group; not verified
	torn   bool  // they have the segment's salt
}

// judgeUnbegun returns damage if s, the log's first segment, shows that it had groups. Otherwise
// it leaves the verdict to the next segment that has any.
func (r *replayer) judgeUnbegun(s *segmentFile, damage error) error {
	if s.size < s.length {
		return damage
	}
	u := &unbegun{damage: damage}
	b, err := s.bytes(headBytes, GroupHeaderBytes)
	if err != nil {
		return s.readError(err)
	}
	if len(b) == GroupHeaderBytes {
		u.header, _ = decodeGroup(b)
		u.torn = u.header.salt == s.salt
	}
	salted, err := s.holds(s.salt, headBytes+GroupHeaderBytes)
	if err != nil {
		return s.readError(err)
	}
	if salted {
		return damage
	}
	r.unbegun = u
	r.out.Live = append(r.out.Live, s.number)
	return nil
}

// standIn lets the chain begin with g, the first group of a segment, in place of the unbegun segment.
// It returns the damage if g may follow groups that are lost.
func (r *replayer) standIn(g group, segment uint64) error {
	u := r.unbegun
	replaces := u.header.sequence == g.sequence && u.header.previous == g.previous
	follows := u.header.sequence+1 == g.sequence
	if u.torn && !replaces || follows || r.extent.NewestTable < segment {
		return u.damage
	}
	r.unbegun, r.out.Unbegun = nil, true
	return nil
}

// holds reports whether a salt stands anywhere from off on.
func (w *window) holds(salt uint64, off int64) (bool, error) {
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

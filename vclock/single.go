package vclock

import "encoding/binary"

// A singleWriteSet holds a decoded Set with one actor and one sibling, without heap allocation. Paxos writes and
// keys with a single writer produce such sets. This fast path exists because a set is decoded many times per write.
type singleWriteSet struct {
	floor   Dot
	entry   [1]Dot
	sibling [1]Sibling
}

// decode decodes b into s and reports whether b is a valid set that holds a single write: one sibling, whose dot is
// the only version vector entry. On false, the caller must use the general decoder, which also reports malformed
// input.
func (s *singleWriteSet) decode(b []byte) bool {
	const (
		floorAt   = 2
		entryAt   = floorAt + dotBytes
		countAt   = entryAt + dotBytes
		siblingAt = countAt + 1
		flagsAt   = siblingAt + dotBytes
	)
	if len(b) < siblingAt+minSiblingBytes || b[0] != format || b[1] != 1 || b[countAt] != 1 {
		return false
	}
	s.floor = decodeDot(b[floorAt:])
	s.entry[0] = decodeDot(b[entryAt:])
	sibling := Sibling{Dot: decodeDot(b[siblingAt:])}
	flags := b[flagsAt]
	rest := b[flagsAt+1:]
	if flags == flagDeadline && len(rest) > 8 {
		sibling.Deadline = int64(binary.BigEndian.Uint64(rest))
		rest = rest[8:]
	}
	if flags != 0 && sibling.Deadline == 0 {
		return false
	}
	length, n := binary.Uvarint(rest)
	minimal := n == 1 || (n > 1 && rest[n-1] != 0)
	if !minimal || length != uint64(len(rest)-n) {
		return false
	}
	sibling.Value = rest[n:len(rest):len(rest)]
	s.sibling[0] = sibling
	return sibling.Dot == s.entry[0] && s.floor.Less(sibling.Dot)
}

func decodeDot(b []byte) Dot { return Dot{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])} }

// supersedes reports whether s is a later write than t by the same actor, so that merging the two yields s.
func (s *singleWriteSet) supersedes(t *singleWriteSet) bool {
	d := s.entry[0]
	e := t.entry[0]
	return d.Actor == e.Actor && d.Stamp > e.Stamp && !s.floor.Less(t.floor)
}

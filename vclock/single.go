package vclock

import "encoding/binary"

// A singleWriteSet holds a decoded Set with one actor and one sibling, without heap allocation. Paxos writes and
// keys with a single writer produce such sets. This fast path exists because a set is decoded many times per write.
type singleWriteSet struct {
	floor   Dot
	entry   [1]Dot
	sibling [1]Sibling
}

// These are the offsets in the encoding of a set that holds a single write.
const (
	singleFloorAt   = 2
	singleEntryAt   = singleFloorAt + dotBytes
	singleCountAt   = singleEntryAt + dotBytes
	singleSiblingAt = singleCountAt + 1
	singleFlagsAt   = singleSiblingAt + dotBytes
)

// parseSingleActorHistory reports whether b is a valid history with one version vector entry, and returns its dots.
func parseSingleActorHistory(b []byte) (floor, entry Dot, ok bool) {
	if len(b) != singleCountAt || b[0] != format || b[1] != 1 {
		return Dot{}, Dot{}, false
	}
	floor = decodeDot(b[singleFloorAt:singleEntryAt])
	entry = decodeDot(b[singleEntryAt:singleCountAt])
	return floor, entry, floor.Less(entry)
}

// parseSingleWrite checks whether b is a valid set that holds a single write: one sibling, whose dot is the only
// version vector entry. If so, it returns the sibling's dot and deadline, and the offset of its value. Otherwise that
// offset is 0, and the caller must use the general decoder, which also reports malformed input.
func parseSingleWrite(b []byte) (dot Dot, deadline int64, valueAt int) {
	if len(b) < singleSiblingAt+minSiblingBytes || b[0] != format || b[1] != 1 || b[singleCountAt] != 1 {
		return Dot{}, 0, 0
	}
	dot = decodeDot(b[singleSiblingAt:singleFlagsAt])
	if dot != decodeDot(b[singleEntryAt:singleCountAt]) || !decodeDot(b[singleFloorAt:singleEntryAt]).Less(dot) {
		return Dot{}, 0, 0
	}
	flags := b[singleFlagsAt]
	rest := b[singleFlagsAt+1:]
	if flags == flagDeadline && len(rest) > deadlineBytes {
		deadline = int64(binary.BigEndian.Uint64(rest))
		rest = rest[deadlineBytes:]
	}
	length, n := binary.Uvarint(rest)
	minimal := n == 1 || (n > 1 && rest[n-1] != 0)
	if !minimal || length != uint64(len(rest)-n) || (flags != 0 && deadline == 0) {
		return Dot{}, 0, 0
	}
	return dot, deadline, len(b) - int(length)
}

// decode decodes b into s, and reports whether b is a valid set that holds a single write.
func (s *singleWriteSet) decode(b []byte) bool {
	dot, deadline, valueAt := parseSingleWrite(b)
	if valueAt == 0 {
		return false
	}
	s.floor = decodeDot(b[singleFloorAt:singleEntryAt])
	s.entry[0] = dot
	s.sibling[0].Dot = dot
	s.sibling[0].Deadline = deadline
	s.sibling[0].Value = b[valueAt:len(b):len(b)]
	return true
}

func decodeDot(b []byte) Dot { return Dot{binary.BigEndian.Uint64(b), binary.BigEndian.Uint64(b[8:])} }

// supersedes reports whether s is a later write than t by the same actor, so that merging the two yields s.
func (s *singleWriteSet) supersedes(t *singleWriteSet) bool {
	d := s.entry[0]
	e := t.entry[0]
	return d.Actor == e.Actor && d.Stamp > e.Stamp && !s.floor.Less(t.floor)
}

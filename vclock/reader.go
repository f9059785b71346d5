package vclock

import (
	"encoding/binary"
	"fmt"
)

// A reader decodes histories and sets. After the first error every method returns zero values, so callers check err
// once, at the end.
//
// Invariant: off <= len(b), and a decoded count never exceeds the number of items that the remaining bytes could
// hold (invariant I9).
type reader struct {
	b   []byte
	off int
	err error
}

func (r *reader) readHistory() History {
	n, floor := r.readHistoryHeader()
	h := History{Floor: floor}
	if n > 0 {
		h.V = make([]Dot, n)
	}
	var prev Dot
	for i := range h.V {
		h.V[i] = r.readVectorEntry(floor, prev, i == 0)
		prev = h.V[i]
	}
	return h
}

// readHistoryHeader reads the start of a History and returns the length of its version vector and its Floor field.
func (r *reader) readHistoryHeader() (int, Dot) {
	if f := r.take(1); f != nil && f[0] != format {
		r.fail("unknown format")
	}
	n := r.readCount(MaxActors, dotBytes)
	floor := r.readDot()
	if r.err != nil {
		return 0, Dot{}
	}
	return n, floor
}

// readVectorEntry reads one version vector entry. Unless it is the first, its actor must sort after prev's.
func (r *reader) readVectorEntry(floor, prev Dot, first bool) Dot {
	d := r.readDot()
	switch {
	case r.err != nil:
	case !first && d.Actor <= prev.Actor:
		r.fail("actors out of order")
	case !floor.Less(d):
		r.fail("an entry at or below the floor")
	}
	return d
}

// readSibling reads one sibling. It checks that the sibling is older than the previous one, unless previous is
// zero.
func (r *reader) readSibling(previous Dot) Sibling {
	s := Sibling{Dot: r.readDot()}
	var flags byte
	if f := r.take(1); f != nil {
		flags = f[0]
	}
	if flags&flagDeadline != 0 {
		if b := r.take(deadlineBytes); b != nil {
			s.Deadline = int64(binary.BigEndian.Uint64(b))
		}
	}
	s.Tombstone = flags&flagTombstone != 0
	s.Value = r.take(r.readCount(len(r.b), 1))
	switch {
	case r.err != nil:
		return Sibling{}
	case s.Dot.IsZero():
		r.fail("a sibling without a dot")
	case !previous.IsZero() && !s.Dot.Less(previous):
		r.fail("siblings out of order")
	case flags > flagTombstone|flagDeadline:
		r.fail("unknown flags")
	case flags&flagDeadline != 0 && s.Deadline == 0:
		r.fail("an empty deadline")
	}
	return s
}

func (r *reader) readDot() Dot {
	b := r.take(dotBytes)
	if b == nil {
		return Dot{}
	}
	return decodeDot(b)
}

// readCount reads the number of items that follow, each of which takes at least minItemBytes.
func (r *reader) readCount(limit, minItemBytes int) int {
	if r.err != nil {
		return 0
	}
	v, n := binary.Uvarint(r.b[r.off:])
	switch {
	case n <= 0 || (n > 1 && r.b[r.off+n-1] == 0):
		r.fail("a bad number")
		return 0
	case v > uint64(len(r.b)-r.off-n)/uint64(minItemBytes):
		r.fail("truncated")
		return 0
	case v > uint64(limit):
		r.err = fmt.Errorf("%w: %d at byte %d, the limit is %d", ErrLimit, v, r.off, limit)
		return 0
	}
	r.off += n
	return int(v)
}

// take returns the next n bytes. It returns nil only after an error.
func (r *reader) take(n int) []byte {
	if r.err != nil {
		return nil
	}
	if n > len(r.b)-r.off {
		r.fail("truncated")
		return nil
	}
	b := r.b[r.off : r.off+n : r.off+n]
	r.off += n
	return b
}

// expectEnd records an error if any input remains.
func (r *reader) expectEnd() {
	if r.off != len(r.b) {
		r.fail("trailing bytes")
	}
}

func (r *reader) fail(problem string) {
	if r.err == nil {
		r.err = fmt.Errorf("%w: %s at byte %d of %d", ErrMalformed, problem, r.off, len(r.b))
	}
}

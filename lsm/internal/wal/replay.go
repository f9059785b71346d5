package wal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"path"
	"slices"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/vfs"
)

// Recovered is what Replay found.
type Recovered struct {
	// At is the durable end of the chain: the last group that a later one calls
	// synced. The next group to be written follows it.
	At Position
	// Tail is the groups after At.
	Tail Tail
	// Live are the numbers of the segments that hold groups.
	Live []uint64
	// Groups and Bytes count what was replayed.
	Groups, Bytes uint64
	// Damaged is, with an error that is damage, the first segment that may hold
	// some of it: that of the last good group.
	Damaged uint64
	// Unbegun says that the log's first segment has no group, and was passed over. That is very
	// likely no loss, but cannot always be proven: see unbegun.go.
	Unbegun bool
}

// An Extent is what is known of the log from outside its segments.
type Extent struct {
	// From is the segment where the chain must begin, 0 when there may be none.
	From uint64
	// Closed is where the log ended when it was closed. It counts unless it lies before From.
	Closed base.LogEnd
	// NewestTable is the highest file number of a table.
	NewestTable uint64
	// ClosedBeforeFrom says that Closed lay before From even when it was recorded.
	ClosedBeforeFrom bool
	// DeclaredEmpty says that an operator has declared that the segment From never had a group.
	DeclaredEmpty bool
}

// A Visitor gets the records of each group in turn, encoded one behind the
// other, with the place of the first one. Those of a group of more than a megabyte
// come in several calls. They are never written to again, so that it may keep them for later.
type Visitor func(segment uint64, off int64, records []byte) error

// Replay reads the chain of groups through the given segments, ascending, and
// stops at its end. It writes nothing. It fails with a *base.CorruptError when the
// chain was longer once: see the package comment. All good groups before the
// damage were visited then, and nothing behind it.
func Replay(fs vfs.FS, dir string, extent Extent, numbers []uint64, visit Visitor) (Recovered, error) {
	r := replayer{visit: visit, extent: extent, rereader: rereader{fs: fs, dir: dir}}
	from := extent.From
	defer r.rereader.close()
	if extent.Closed.Segment >= from {
		r.closed = extent.Closed
	}
	if from != 0 && (len(numbers) == 0 || numbers[0] != from) {
		return Recovered{Damaged: from}, base.Corrupt(path.Join(dir, base.LogName(from)), 0, "a log segment", "no such file")
	}
	var damage error
	for _, n := range numbers {
		err := r.checkClosedEndReached(dir, n)
		if err == nil {
			err = r.replaySegment(fs, dir, n, n == from)
		}
		if errors.Is(err, base.ErrCorrupt) {
			r.out.Damaged = n
			damage = err
			if len(r.out.Live) > 0 {
				r.out.Damaged = r.out.Live[len(r.out.Live)-1]
			}
			break
		}
		if err != nil {
			return Recovered{}, err
		}
	}
	if r.visitFailed {
		return r.out, damage // nothing follows a group that was not taken
	}
	if r.emptyFirst != nil {
		return r.finishWithEmptyLog(damage != nil)
	}
	if damage == nil {
		damage = r.checkClosedEndReached(dir, math.MaxUint64)
		if damage != nil {
			r.out.Damaged = r.closed.Segment
		}
	}
	if damage == nil && r.truncationErr != nil && defences.LogEnd {
		damage = r.truncationErr
		r.out.Damaged = r.last.Segment
	}
	r.out.At = r.delivered
	tail := Tail{fs: fs, dir: dir, ranges: slices.Clone(r.waiting)}
	durable := r.out.Bytes
	if err := r.deliverUpTo(r.last.Sequence); err != nil {
		r.out.Damaged = r.waiting[0].segment
		return r.out, err
	}
	tail.Bytes = int64(r.out.Bytes - durable)
	r.out.Tail = tail
	if !defences.RewriteTail {
		r.out.At = r.last
		r.out.Tail = Tail{}
	}
	if invariants.Enabled {
		r.checkResumesAtDurableGroup(r.out.At)
	}
	return r.out, damage
}

type replayer struct {
	visit            Visitor
	extent           Extent
	closed           base.LogEnd
	reachedClosedEnd bool // that was reached
	out              Recovered
	// last is the end of the last valid group, and shown that of the last one that is known to be
	// durable. Before there is such a group they are the beginning of the chain, with no segment.
	last, delivered Position
	begun           bool // there is a valid group
	// waiting are the groups between the two. The next segment may replace them.
	waiting  []groupRange
	rereader rereader
	// truncationErr says that the last segment is shorter than it was made, and may have had more
	// groups. What another one follows was all there.
	truncationErr error
	// visitFailed says that a visit failed.
	visitFailed bool
	// emptyFirst is the first segment while it is open whether another stands in for it.
	emptyFirst *emptyFirstSegment
	// maxSynced is the highest sequence that any group calls durable. Only checkResumesAtDurableGroup needs it.
	maxSynced uint64
}

// checkClosedEndReached says that the log was longer when it was closed, if so. Next is the segment
// to be read now: what an Open that was cut short began to write is no part of it.
func (r *replayer) checkClosedEndReached(dir string, next uint64) error {
	if next <= r.closed.Segment || r.closed.Segment == 0 || r.reachedClosedEnd || !defences.LogEnd {
		return nil
	}
	var end int64
	if r.last.Segment == r.closed.Segment {
		end = r.last.End
	}
	return base.Corrupt(path.Join(dir, base.LogName(r.closed.Segment)), end, fmt.Sprintf("groups up to %d", r.closed.Sequence), "the end of the log")
}

// A segmentFile is a segment that is being replayed.
type segmentFile struct {
	*window
	name   string
	number uint64
	salt   uint64
	length int64 // that its head says it was made with
}

func (s *segmentFile) readError(err error) error {
	return fmt.Errorf("lsm: reading %s: %w", s.name, err)
}

// replaySegment replays one segment. One without any valid group was never used, unless it is required.
func (r *replayer) replaySegment(fs vfs.FS, dir string, number uint64, required bool) error {
	s, err := openSegment(fs, dir, number)
	if err != nil {
		return err
	}
	defer s.f.Close()
	head, err := s.bytes(0, headBytes)
	if err != nil {
		return s.readError(err)
	}
	salt, length, badHead := decodeHead(head, number, s.name)
	if badHead != nil {
		return s.classifyBadHead(badHead, required)
	}
	s.salt = salt
	s.length = length
	end, err := r.replayGroups(s)
	if err != nil {
		return err
	}
	return r.checkSegmentEnd(s, end, required)
}

// classifyBadHead returns badHead, the error of a head that does not verify, unless the segment was never used.
func (s *segmentFile) classifyBadHead(badHead error, required bool) error {
	if required || errors.Is(badHead, base.ErrIncompatible) {
		return badHead
	}
	// A segment gets its head before anything else, also when it is recycled. So any
	// byte behind the head shows that it was whole once.
	written, err := s.hasNonZeroBytes(headBytes)
	if err != nil {
		return s.readError(err)
	}
	if written && defences.TornOrDamaged {
		return badHead
	}
	return nil
}

// A chainEnd is where the valid groups of a segment end.
type chainEnd struct {
	off int64
	// damage describes what lies there. It is the error to return if the chain was longer once.
	damage error
}

// replayGroups takes in the groups of s for as long as they continue the chain.
func (r *replayer) replayGroups(s *segmentFile) (chainEnd, error) {
	off := int64(headBytes)
	for {
		g, ok, err := s.verifyGroup(s.number, s.salt, off)
		if err != nil {
			return chainEnd{}, s.readError(err)
		}
		if !ok {
			return chainEnd{off, base.Corrupt(s.name, off, "a log group", "bytes that do not verify")}, nil
		}
		if g.synced >= g.sequence {
			found := fmt.Sprintf("group %d with %d durable", g.sequence, g.synced)
			return chainEnd{}, base.Corrupt(s.name, off, "a group that was not durable when it was written", found)
		}
		if r.emptyFirst != nil {
			if err := r.skipEmptyFirstSegment(g, s.number); err != nil {
				return chainEnd{}, err
			}
		}
		if off == headBytes {
			if err := r.linkFirstGroup(g, s.name, off); err != nil {
				return chainEnd{}, err
			}
			r.out.Live = append(r.out.Live, s.number)
		} else if !r.last.precedes(g) {
			wanted := fmt.Sprintf("group %d", r.last.Sequence+1)
			return chainEnd{off, base.Corrupt(s.name, off, wanted, fmt.Sprintf("group %d", g.sequence))}, nil
		}
		if err := r.addGroup(g, s.number, off); err != nil {
			return chainEnd{}, err
		}
		off += g.bytes()
	}
}

// precedes reports whether g was written directly after the group that ends at p.
func (p Position) precedes(g group) bool {
	return g.sequence == p.Sequence+1 && int64(g.previous) == p.End
}

// checkSegmentEnd tells the natural end of a segment from damage. The bytes behind the end are old or torn,
// unless a group among them says that the one which is missing was durable.
func (r *replayer) checkSegmentEnd(s *segmentFile, end chainEnd, required bool) error {
	used := end.off > headBytes
	if !used && required {
		return r.checkEmptyFirstSegment(s, end.damage)
	}
	missing := uint64(1)
	if used {
		if err := r.noteTruncation(s, end.off); err != nil {
			return err
		}
		missing = r.last.Sequence + 1
	}
	wasDurable, err := s.findProofOfSync(s.number, s.salt, end.off, missing)
	if err != nil {
		return s.readError(err)
	}
	if wasDurable && defences.TornOrDamaged {
		return end.damage
	}
	return nil
}

// noteTruncation notes whether s, whose groups end at off, has lost its end. That is damage only if no
// other segment continues the chain, so each one that is used replaces the note.
func (r *replayer) noteTruncation(s *segmentFile, off int64) error {
	r.truncationErr = nil
	trimmedByClose := r.reachedClosedEnd && s.number == r.closed.Segment
	if s.size >= s.length || trimmedByClose {
		return nil
	}
	cut, err := s.mayHaveTruncatedGroup(s.salt, off)
	if err != nil {
		return s.readError(err)
	}
	if cut {
		r.truncationErr = base.Corrupt(s.name, off, fmt.Sprintf("a segment of %d bytes", s.length), fmt.Sprintf("one that was cut to %d", s.size))
	}
	return nil
}

// linkFirstGroup checks that g, the first group of a segment, continues the chain, and
// drops the groups that it replaces: a segment made by recovery begins with the
// unproven groups of the one before.
func (r *replayer) linkFirstGroup(g group, name string, off int64) error {
	if !r.begun {
		r.delivered = Position{Sequence: g.sequence - 1, End: int64(g.previous)}
		r.begun = true
		return nil
	}
	if g.sequence <= r.delivered.Sequence {
		return base.Corrupt(name, off, fmt.Sprintf("a group above %d", r.delivered.Sequence), fmt.Sprintf("group %d", g.sequence))
	}
	before, err := r.endOfGroup(g.sequence - 1)
	if err != nil {
		return err
	}
	if !before.precedes(g) {
		return base.Corrupt(name, off, fmt.Sprintf("group %d", r.last.Sequence+1), fmt.Sprintf("group %d after offset %d", g.sequence, g.previous))
	}
	r.waiting = slices.DeleteFunc(r.waiting, func(s groupRange) bool { return s.first > before.Sequence })
	if n := len(r.waiting); n > 0 {
		r.waiting[n-1].last = before.Sequence
	}
	return nil
}

// endOfGroup gives the end of the group with a sequence from the shown one on, or that of the last group if there is none.
func (r *replayer) endOfGroup(sequence uint64) (Position, error) {
	if sequence >= r.last.Sequence {
		return r.last, nil
	}
	at := r.delivered
	for _, s := range r.waiting {
		for s.first <= min(s.last, sequence) {
			if err := r.rereader.readNextGroup(&s, func(uint64, int64, []byte) error { return nil }); err != nil {
				return Position{}, err
			}
			at = s.start()
		}
	}
	return at, nil
}

// addGroup takes in a valid group, and shows those that it calls durable. The others
// wait: a sync of them may have failed, a recovery may have found them missing
// and gone on without them, and yet the disk may show them now.
func (r *replayer) addGroup(g group, segment uint64, off int64) error {
	r.last = Position{Segment: segment, Sequence: g.sequence, End: off + g.bytes()}
	if n := len(r.waiting); n > 0 && r.waiting[n-1].segment == segment {
		r.waiting[n-1].last = g.sequence
	} else {
		r.waiting = append(r.waiting, groupRange{segment: segment, salt: g.salt, off: off, first: g.sequence, last: g.sequence})
	}
	if invariants.Enabled {
		r.maxSynced = max(r.maxSynced, g.synced)
	}
	durable := g.synced
	if segment == r.closed.Segment {
		durable = max(durable, min(g.sequence, r.closed.Sequence))
		r.reachedClosedEnd = r.reachedClosedEnd || g.sequence >= r.closed.Sequence
	}
	return r.deliverUpTo(durable)
}

// deliverUpTo shows the waiting groups up to a sequence.
func (r *replayer) deliverUpTo(sequence uint64) error {
	for r.delivered.Sequence < sequence {
		s := &r.waiting[0]
		if err := r.rereader.readNextGroup(s, r.deliver); err != nil {
			return err
		}
		r.out.Groups++
		r.delivered = s.start()
		if s.first > s.last {
			r.waiting = slices.Delete(r.waiting, 0, 1)
		}
	}
	return nil
}

func (r *replayer) deliver(segment uint64, off int64, records []byte) error {
	r.out.Bytes += uint64(len(records))
	err := r.visit(segment, off, records)
	r.visitFailed = err != nil
	return err
}

// windowBytes is how much of a segment is read at once.
const windowBytes = 1 << 20

// A window is the part of a segment that is in memory.
type window struct {
	f     vfs.File
	size  int64
	start int64
	buf   []byte
}

func newWindow(f vfs.File) (*window, error) {
	size, err := f.Size()
	return &window{f: f, size: size}, err
}

// bytes gives n bytes at off, or fewer at the end of the file, until its next
// call.
func (w *window) bytes(off, n int64) ([]byte, error) {
	n = max(min(n, w.size-off), 0)
	if off < w.start || off+n > w.start+int64(len(w.buf)) {
		w.start = off
		size := max(n, min(windowBytes, w.size-off))
		w.buf = slices.Grow(w.buf[:0], int(size))[:size]
		if k, err := w.f.ReadAt(w.buf, off); k < len(w.buf) {
			w.buf = w.buf[:0]
			return nil, err
		}
	}
	return w.buf[off-w.start:][:n], nil
}

// A header is that of a group which is being verified.
type header struct {
	group
	want uint32 // the group's checksum
	sum  uint32 // that of what was read so far
}

// readGroupHeader reads the header of the group of a segment at off. Not ok means that there is none.
func (w *window) readGroupHeader(segment, salt uint64, off int64) (h header, ok bool, err error) {
	b, err := w.bytes(off, GroupHeaderBytes)
	if err != nil || len(b) < GroupHeaderBytes {
		return header{}, false, err
	}
	h.group, h.want = decodeGroup(b)
	h.sum = base.Checksum(segment, off, b[4:])
	return h, h.salt == salt && h.bytes() <= w.size-off, nil
}

// verifyGroup verifies the group of a segment at off. Not ok means that there is none.
func (w *window) verifyGroup(segment, salt uint64, off int64) (g group, ok bool, err error) {
	h, ok, err := w.readGroupHeader(segment, salt, off)
	if !ok {
		return group{}, false, err
	}
	for at, end := off+GroupHeaderBytes, off+h.bytes(); at < end; at += windowBytes {
		b, err := w.bytes(at, min(windowBytes, end-at))
		if err != nil {
			return group{}, false, err
		}
		h.sum = base.Extend(h.sum, b)
	}
	return h.group, h.sum == h.want, nil
}

// mayHaveTruncatedGroup reports whether a group may have been at off before the file was cut. Where there
// are other bytes than those of a group, none ever was.
func (w *window) mayHaveTruncatedGroup(salt uint64, off int64) (bool, error) {
	b, err := w.bytes(off, GroupHeaderBytes)
	if err != nil || len(b) < GroupHeaderBytes {
		return true, err
	}
	g, _ := decodeGroup(b)
	return g.salt == salt, nil
}

// hasNonZeroBytes reports whether anything but zeros follows off.
func (w *window) hasNonZeroBytes(off int64) (bool, error) {
	for ; off < w.size; off += windowBytes {
		b, err := w.bytes(off, windowBytes)
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(b, func(c byte) bool { return c != 0 }) {
			return true, nil
		}
	}
	return false, nil
}

// searchFactor bounds the work of search: candidates are verified for as many
// bytes in all as this multiple of the segment. Only values that are copies of the
// very segment reach it, and they count as damage.
const searchFactor = 16

// findProofOfSync reports whether a valid group of the segment after off calls the
// sequence next durable.
func (w *window) findProofOfSync(segment, salt uint64, off int64, next uint64) (bool, error) {
	const saltAt = 8 // in a group's header
	mark := binary.LittleEndian.AppendUint64(nil, salt)
	budget := searchFactor * w.size
	for off+GroupHeaderBytes <= w.size {
		if _, err := w.bytes(off, GroupHeaderBytes); err != nil {
			return false, err
		}
		b := w.buf[off-w.start:] // all that is in memory
		i := bytes.Index(b[saltAt:], mark)
		if i < 0 {
			off += max(int64(len(b)-saltAt-len(mark)), 0) + 1
			continue
		}
		off += int64(i)
		h, err := w.bytes(off, GroupHeaderBytes)
		if err != nil || len(h) < GroupHeaderBytes {
			return false, err
		}
		if g, _ := decodeGroup(h); g.synced >= next && g.sequence > next && g.bytes() <= w.size-off {
			budget -= g.bytes()
			_, ok, err := w.verifyGroup(segment, salt, off)
			if ok || err != nil || budget < 0 {
				return true, err
			}
		}
		off++
	}
	return false, nil
}

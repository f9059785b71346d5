package wal

import (
	"errors"
	"fmt"
	"path"
	"sync"

	"example.com/kvstore/internal/base/invariants"
	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/internal/defences"
	"example.com/kvstore/lsm/vfs"
)

// MaxGroupBytes bounds the records of one group.
const MaxGroupBytes = 1 << 30

// The first segments have FirstCapacity bytes, which tests lower. After one was filled the next
// ones are growthFactor times as large, up to SegmentBytes.
var FirstCapacity int64 = 1 << 20

const growthFactor = 8

// writeBackBytes is how much is written before the disk is asked to begin with it.
const writeBackBytes = 1 << 20

// WriterOptions says where and how large segments are.
type WriterOptions struct {
	FS  vfs.FS
	Dir string
	// SegmentBytes is the size of a segment, which may outgrow it, but for the first ones,
	// which are smaller.
	SegmentBytes int64
	// Number gives the number of the next file: above every number ever used
	// in the directory.
	Number func() uint64
	// Salt draws the salt of a segment, which nobody can foresee.
	Salt func() uint64
	// Remove removes a segment that nobody needs. What it cannot remove does no harm to the log.
	Remove func(name string)
	// Ahead is for a log whose groups are synced one by one, because their writers wait:
	// zeros are written ahead of the groups. See ahead.go.
	Ahead bool
	// Segments is the log's allotment: released segments are kept for recycling
	// while there are no more than that in all. More may be in use.
	Segments int
}

// A Position is a place in the chain of groups.
type Position struct {
	Segment  uint64 // 0 before the first segment
	Sequence uint64 // of the last group before the place
	End      int64  // offset where that group ends
}

// A Writer appends groups to the chain. Prepare, Release, Segments and DropNext may
// be called by another goroutine; all other methods belong to the log's.
//
// Invariant: after an error from Write that is not vfs.Lacking, after any error
// from Sync, and after one from Rotate that is not undone, nothing more is written:
// the kernel may have dropped the dirty pages, and a retry would call durable what is not.
type Writer struct {
	o            WriterOptions
	file         vfs.File // nil before the first Rotate
	at           Position // of the last group
	number       uint64   // of the segment that file is
	salt         uint64   // and its salt
	off          int64    // where its next group goes
	capacity     int64    // how long it may become before the log goes on in a larger one
	size         int64    // how long it was before its first group
	writeBackOff int64    // up to which write-back was begun
	filled       int64    // up to which the segment's blocks were written, ever
	zeroed       bool     // they were filled further since the last sync
	cachedFrom   int64    // from where on its groups may be in the system's cache
	synced       uint64   // highest sequence known to be durable
	err          error

	createSem chan struct{} // capacity 1: a semaphore around making a segment
	next      *segment      // made ahead by Prepare, nil if there is none; owned by who holds making
	free      struct {
		sync.Mutex
		live          []uint64 // segments in use, ascending
		idle          []uint64 // released, to be recycled
		ahead         int      // 1 while there is a next one
		capacity      int64    // for the next segments
		preallocLimit int64    // see Limit
		largest       int64    // see Largest

		// filled has, of segments that this Writer has filled and are not in use
		// now, how far.
		filled map[uint64]int64
	}
}

// A segment is a file with its head, durable under its name, and no group.
//
// Invariant: its number is above that of the segment in use, which is why one is
// made at a time, and used before another is made.
type segment struct {
	file     vfs.File
	number   uint64
	salt     uint64
	capacity int64 // as in Writer
	size     int64
	filled   int64
}

// NewWriter continues the chain after at. Live are the numbers of the segments
// that hold groups, ascending; idle those that hold none that matter.
func NewWriter(o WriterOptions, at Position, live, idle []uint64) *Writer {
	w := &Writer{o: o, at: at, synced: at.Sequence, createSem: make(chan struct{}, 1)}
	w.free.filled = map[uint64]int64{}
	w.free.preallocLimit = o.SegmentBytes
	w.free.live = append(w.free.live, live...)
	w.free.idle = append(w.free.idle, idle...)
	return w
}

// Segment is the number of the segment that is written now.
func (w *Writer) Segment() uint64 { return w.number }

// Bytes is the size of its used part.
func (w *Writer) Bytes() int64 { return w.off }

// Err is the error after which nothing more is written, or nil.
func (w *Writer) Err() error { return w.err }

// At is where the last group that was written ends.
func (w *Writer) At() Position { return w.at }

// Unsynced reports whether the last group is not known to be durable.
func (w *Writer) Unsynced() bool { return w.synced < w.at.Sequence }

// Rotate syncs the current segment and begins the next one with the group b
// (see Write), which may be without records. On return that is durable, and so
// is the segment's name. When Rotate fails for what is vfs.Lacking and Err is nil, the
// current segment goes on. After a Prepare it costs one small write and its sync.
//
// Invariant: a segment in use begins with a valid group, so that recovery knows
// the sequence from there.
func (w *Writer) Rotate(b []byte) error { return w.rotate(b, true) }

// RotateSparing is Rotate for a volume whose free space is meant for something else. A segment
// that it has to make takes space only as groups come.
func (w *Writer) RotateSparing(b []byte) error { return w.rotate(b, false) }

func (w *Writer) rotate(b []byte, allocate bool) error {
	if defences.SegmentSync {
		if err := w.Sync(); err != nil {
			return err
		}
	}
	w.free.Lock()
	if w.off > w.capacity/2 {
		w.free.capacity = max(w.free.capacity, min(growthFactor*w.capacity, w.o.SegmentBytes))
	}
	w.free.Unlock()
	s, err := w.takeNextSegment(headBytes+int64(len(b)), allocate)
	if err != nil {
		if !vfs.Lacking(err) {
			w.err = err
		}
		return err
	}
	sequence, err := w.writeFirstGroup(s, b)
	if err != nil {
		return w.abandonSegment(s, fmt.Errorf("lsm: beginning log segment %d: %w", s.number, err))
	}
	if w.file != nil {
		if err := w.file.Close(); err != nil {
			w.err = fmt.Errorf("lsm: closing a log segment: %w", err)
			return errors.Join(w.err, s.file.Close())
		}
	}
	w.switchTo(s, Position{Segment: s.number, Sequence: sequence, End: headBytes + int64(len(b))})
	return nil
}

// writeFirstGroup makes b the first group of s, durably, and gives its sequence.
func (w *Writer) writeFirstGroup(s *segment, b []byte) (sequence uint64, err error) {
	g, err := w.nextGroupHeader(b, s.salt)
	if err != nil {
		return 0, err
	}
	if invariants.Enabled {
		w.checkDurableBeforeRotate(s)
	}
	g.encodeHeader(b, s.number, headBytes)
	if _, err := s.file.WriteAt(b, headBytes); err != nil {
		return 0, err
	}
	return g.sequence, s.file.SyncData()
}

// abandonSegment gives up a segment whose first group has failed with err, and returns err. The present
// segment goes on only after a shortage, and only if the new one is gone for good.
func (w *Writer) abandonSegment(s *segment, err error) error {
	if !vfs.Lacking(err) {
		s.file.Close()
		w.err = err
		return err
	}
	undone := w.removeDurably(s)
	if !undone {
		w.err = err
	}
	return err
}

// switchTo makes s the segment in use. Its first group is durable, and ends at at.
func (w *Writer) switchTo(s *segment, at Position) {
	w.free.Lock()
	w.free.live = append(w.free.live, s.number)
	w.free.filled[w.number] = max(w.filled, w.off)
	w.free.Unlock()

	w.file = s.file
	w.number = s.number
	w.salt = s.salt
	w.capacity = s.capacity
	w.size = s.size
	w.filled = s.filled
	w.cachedFrom = 0

	w.at = at
	w.off = at.End
	w.writeBackOff = at.End
	w.synced = at.Sequence
}

// Prepare makes the next segment, unless there is one, so that Rotate need not.
// It may be called by any one goroutine at a time. After an error other than
// vfs.ErrNoSpace the log must not go on.
func (w *Writer) Prepare() error {
	w.createSem <- struct{}{}
	defer func() { <-w.createSem }()
	if w.next != nil {
		return nil
	}
	s, err := w.createSegment(0, true)
	if err == nil {
		w.setNext(s)
	}
	return err
}

// takeNextSegment gives the segment that was made ahead, or makes one, with room for some bytes.
func (w *Writer) takeNextSegment(capacity int64, allocate bool) (*segment, error) {
	w.createSem <- struct{}{}
	defer func() { <-w.createSem }()
	if s := w.next; s != nil {
		w.setNext(nil)
		if s.capacity >= min(capacity, w.o.SegmentBytes) {
			return s, nil
		}
		s.file.Close()
		w.o.Remove(w.name(s.number)) // it was never used, and does no harm
	}
	return w.createSegment(capacity, allocate)
}

// setNext is called by who holds making.
func (w *Writer) setNext(s *segment) {
	w.next = s
	w.free.Lock()
	w.free.ahead = 0
	if s != nil {
		w.free.ahead = 1
	}
	w.free.Unlock()
}

// createSegment makes a segment, from a released one if there is any.
func (w *Writer) createSegment(capacity int64, allocate bool) (*segment, error) {
	w.free.Lock()
	capacity = max(capacity, min(max(min(w.free.capacity, w.free.preallocLimit), FirstCapacity), w.o.SegmentBytes))
	w.free.Unlock()
	s := &segment{number: w.o.Number(), salt: w.o.Salt(), capacity: capacity}
	name := w.name(s.number)
	err := w.recycle(s, name, allocate)
	if err == nil && s.file == nil {
		if s.file, err = w.o.FS.Create(name); err == nil {
			keepInPlace(s.file)
			err = w.initSegmentFile(s.file, s, allocate)
		}
	}
	if err == nil {
		// Groups are acknowledged only in a file whose name is durable.
		err = w.o.FS.SyncDir(w.o.Dir)
	}
	if err != nil {
		if s.file != nil {
			s.file.Close()
			w.o.Remove(name) // an empty leftover; recovery removes it too
		}
		return nil, fmt.Errorf("lsm: creating log segment %s: %w", name, err)
	}
	w.free.Lock()
	w.free.largest = max(w.free.largest, s.capacity)
	w.free.Unlock()
	return s, nil
}

// keepInPlace asks that a new file's blocks be overwritten in place, where that is not the rule. Only so does
// a segment's space last for its groups when the volume is full. It reports false if the file is too old for that.
func keepInPlace(f vfs.File) (inTime bool) {
	copied, ok := f.(interface{ KeepInPlace() bool })
	return !ok || copied.KeepInPlace()
}

// initSegmentFile gives the file of a segment its head and, with allocate, its capacity.
func (w *Writer) initSegmentFile(f vfs.File, s *segment, allocate bool) error {
	size, err := f.Size()
	if err != nil {
		return err
	}
	s.capacity = max(s.capacity, size)
	if allocate && size < s.capacity {
		switch err := f.Allocate(0, s.capacity); {
		case err == nil:
			size = s.capacity
		case !vfs.Lacking(err): // else one that grows will do
			return err
		}
	}
	s.size = size
	if _, err := f.WriteAt(appendHead(nil, s.number, s.salt, size), 0); err != nil {
		return err
	}
	return f.Sync()
}

// removeDurably removes a segment that may hold its first group, for good, and reports
// whether it has. Did it come back after a crash, the chain would go on in both
// segments.
func (w *Writer) removeDurably(s *segment) bool {
	s.file.Close()
	return w.o.FS.Remove(w.name(s.number)) == nil && w.o.FS.SyncDir(w.o.Dir) == nil
}

func (w *Writer) name(number uint64) string { return path.Join(w.o.Dir, base.LogName(number)) }

// recycle makes a released segment to s, under its name. Without one s gets no file. Neither
// does it if the old one cannot be opened or renamed, as on Windows while another program has it open.
//
// Invariant: the head is durable before the file has the name; so behind a head that
// does not verify nothing is from an earlier use.
func (w *Writer) recycle(s *segment, name string, allocate bool) error {
	w.free.Lock()
	n := len(w.free.idle)
	if n == 0 {
		w.free.Unlock()
		return nil
	}
	number := w.free.idle[n-1]
	w.free.idle = w.free.idle[:n-1]
	s.filled = w.free.filled[number]
	delete(w.free.filled, number)
	w.free.Unlock()
	old := w.name(number)
	f, err := w.o.FS.OpenReadWrite(old)
	if vfs.Lacking(err) {
		w.free.Lock()
		w.free.idle = append(w.free.idle, number)
		w.free.filled[number] = s.filled
		w.free.Unlock()
		return err
	}
	if err != nil {
		w.abandonRecycling(s, old)
		return nil
	}
	inPlace := keepInPlace(f)
	if !inPlace { // Versions up to 0.5.0 have not asked for that.
		f.Close()
		w.abandonRecycling(s, old)
		return nil
	}
	if w.o.Ahead {
		uncache(f, 0, 0)
	}
	if err := errors.Join(w.truncateOversized(f, s), w.initSegmentFile(f, s, allocate), f.Close()); err != nil {
		w.o.Remove(old)
		return err
	}
	if err := w.o.FS.Rename(old, name); err != nil {
		w.abandonRecycling(s, old)
		return nil
	}
	if s.file, err = w.o.FS.OpenReadWrite(name); err != nil {
		s.file = nil
		w.o.Remove(name)
	}
	return err
}

// abandonRecycling gives up a released segment that was to become s.
func (w *Writer) abandonRecycling(s *segment, old string) {
	s.filled = 0
	w.o.Remove(old)
}

// Write appends the group in b, which is GroupHeaderBytes of room and then the
// records. It is durable after Sync.
func (w *Writer) Write(b []byte) error {
	if w.err != nil {
		return w.err
	}
	if w.file == nil {
		return fmt.Errorf("lsm: writing the log: there is no room for a segment: %w", vfs.ErrNoSpace)
	}
	g, err := w.nextGroupHeader(b, w.salt)
	if err != nil {
		return err
	}
	g.encodeHeader(b, w.number, w.off)
	if err := w.writeGroup(b); err != nil {
		err = fmt.Errorf("lsm: writing the log: %w", err)
		if !vfs.Lacking(err) {
			w.err = err
		}
		// On a full volume nothing was acknowledged and nothing follows: the
		// next group takes the same place.
		return err
	}
	w.off += int64(len(b))
	if err := w.zeroFillAhead(); err != nil {
		w.err = err
		return err
	}
	if n := w.off - w.writeBackOff; n >= writeBackBytes {
		// A lazy log is synced seldom: then there must not be much to do.
		w.file.WriteBack(w.writeBackOff, n)
		w.writeBackOff = w.off
	}
	w.at = Position{Segment: w.number, Sequence: g.sequence, End: w.off}
	return nil
}

// Fits reports whether a group of n bytes has its place in the segment. Otherwise the log
// should go on in another one, which is larger. One of SegmentBytes may be outgrown.
func (w *Writer) Fits(n int) bool {
	return w.off+int64(n) <= w.capacity || w.capacity >= w.o.SegmentBytes
}

// NextHasSpace reports whether a segment was made ahead that needs no further space for a group of n bytes.
func (w *Writer) NextHasSpace(n int) bool {
	w.createSem <- struct{}{}
	defer func() { <-w.createSem }()
	return w.next != nil && w.next.size >= headBytes+int64(n)
}

// Outgrow gives the segment more capacity, since there is no other one now.
func (w *Writer) Outgrow() { w.capacity = max(w.capacity, w.off) + FirstCapacity }

// nextGroupHeader gives the header of the group that follows the last one.
func (w *Writer) nextGroupHeader(b []byte, salt uint64) (group, error) {
	n := len(b) - GroupHeaderBytes
	if n > MaxGroupBytes {
		return group{}, fmt.Errorf("lsm: a log group of %d bytes is above the limit of %d: submit smaller batches", n, MaxGroupBytes)
	}
	return group{
		length:   uint32(n),
		salt:     salt,
		sequence: w.at.Sequence + 1,
		previous: uint64(w.at.End),
		synced:   w.synced,
	}, nil
}

// Sync makes everything written durable.
func (w *Writer) Sync() error {
	if w.err != nil {
		return w.err
	}
	if !w.Unsynced() {
		return nil
	}
	if defences.GroupSync {
		if err := w.file.SyncData(); err != nil {
			err = fmt.Errorf("lsm: syncing the log: %w", err)
			if defences.FailedSync {
				w.err = err
			}
			return err
		}
	}
	w.synced = w.at.Sequence
	w.writeBackOff = w.off
	w.uncacheSynced()
	return nil
}

// Release gives up all segments below number: their records are in tables, by a
// durable edit of the manifest. It may be called by any one goroutine at a time.
func (w *Writer) Release(number uint64) {
	var remove []uint64
	w.free.Lock()
	for len(w.free.live) > 0 && w.free.live[0] < number {
		w.free.idle = append(w.free.idle, w.free.live[0])
		w.free.live = w.free.live[1:]
	}
	if n := len(w.free.live) + w.free.ahead + len(w.free.idle) - w.o.Segments; n > 0 {
		n = min(n, len(w.free.idle))
		remove = append(remove, w.free.idle[:n]...)
		w.free.idle = w.free.idle[n:]
	}
	w.free.Unlock()
	for _, s := range remove {
		w.free.Lock()
		delete(w.free.filled, s)
		w.free.Unlock()
		w.o.Remove(w.name(s))
	}
}

// Segments says how many segments are in use and how many wait to be recycled.
func (w *Writer) Segments() (live, idle int) {
	w.free.Lock()
	defer w.free.Unlock()
	return len(w.free.live), len(w.free.idle) + w.free.ahead
}

// DropNext removes the segment that was made ahead.
func (w *Writer) DropNext() error {
	w.createSem <- struct{}{}
	defer func() { <-w.createSem }()
	s := w.next
	if s == nil {
		return nil
	}
	w.setNext(nil)
	if err := s.file.Close(); err != nil {
		return err
	}
	w.o.Remove(w.name(s.number))
	return nil
}

// Close syncs what was written and closes the segment.
func (w *Writer) Close() error {
	if w.file == nil {
		return nil
	}
	err := errors.Join(w.Sync(), w.file.Close())
	w.file = nil
	return err
}

// Trim gives back the space behind the last group, after Close. Whoever reads the log must
// know by then where it ends: the file is not taken for one that was cut.
func (w *Writer) Trim() error {
	if w.number == 0 {
		return nil
	}
	f, err := w.o.FS.OpenReadWrite(w.name(w.number))
	if err != nil {
		return nil // It stays as long as it is.
	}
	err = errors.Join(f.Truncate(w.off), f.Close())
	if err != nil {
		return fmt.Errorf("lsm: trimming the log: %w", err)
	}
	return nil
}

// Shed removes the segments that wait to be recycled, for a log that is not written to. It
// may be called by any goroutine.
func (w *Writer) Shed() {
	w.free.Lock()
	remove := w.free.idle
	w.free.idle = nil
	for _, s := range remove {
		delete(w.free.filled, s)
	}
	w.free.Unlock()
	for _, s := range remove {
		w.o.Remove(w.name(s))
	}
}

// Shrink removes all segments that are not in use, and lets the next ones be as small as the first.
// It may be called by any goroutine.
func (w *Writer) Shrink() error {
	w.free.Lock()
	w.free.capacity = 0
	w.free.largest = 0
	w.free.Unlock()
	w.Shed()
	return w.DropNext()
}

// Limit keeps the next segments from taking more than n bytes ahead of their groups, or FirstCapacity if
// that is more. It may be called by any goroutine.
func (w *Writer) Limit(n int64) {
	w.free.Lock()
	defer w.free.Unlock()
	w.free.preallocLimit = n
}

// Largest is the size of the largest segment that was made since the last Shrink. It may be called by
// any goroutine.
func (w *Writer) Largest() int64 {
	w.free.Lock()
	defer w.free.Unlock()
	return w.free.largest
}

// truncateOversized gives back what a segment that is used again had outgrown, for a large group.
func (w *Writer) truncateOversized(f vfs.File, s *segment) error {
	size, err := f.Size()
	if err != nil || size <= w.o.SegmentBytes {
		return err
	}
	s.filled = min(s.filled, w.o.SegmentBytes)
	return f.Truncate(w.o.SegmentBytes)
}

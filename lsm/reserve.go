package lsm

import (
	"errors"
	"fmt"
	"path"
	"sync/atomic"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/lsm/vfs"
)

// The reserve is a file that holds space for one flush and its manifest edit. These
// must succeed on a full volume, because they release log segments and tables. An
// operation that runs out of space deletes the reserve and retries; flushLoop recreates
// it when possible. Until then the tree accepts only writes that fit into the existing
// memtables and log. The file need not survive a crash.
//
// Invariant: while there is a reserve it has room for the tables of the largest memtable.
// It grows before a memtable takes more, mostly well ahead, by prepareLoop.
type flushReserve struct {
	lock     chan struct{} // capacity 1: the turn to change what follows
	file     vfs.File      // nil: there is none
	released atomic.Bool   // there is none because the volume is full
	covers   atomic.Int64  // bytes of a memtable whose tables have room in it
}

// minReserveCoverage is what the reserve of an empty tree covers.
const minReserveCoverage = 1 << 20

// reserveBytes is the size of the reserve for a memtable of n bytes: that of its tables,
// which no compression makes longer by a quarter, and some edits.
func reserveBytes(n int64) int64 { return n + n/4 + 64<<10 }

func (t *Tree) reserveName() string { return path.Join(t.dir, base.ReserveName) }

// largestMemtableSize is the size of the largest memtable.
func (t *Tree) largestMemtableSize() (n int64) {
	v := t.acquireVersion(0)
	defer t.releaseVersion(v, 0)
	for _, m := range v.mems {
		n = max(n, m.size())
	}
	return n
}

// requiredCoverage returns the size that the reserve must cover for a memtable of n bytes. Under a
// lazy policy the memtable can grow before the log goroutine checks again.
func (t *Tree) requiredCoverage(n int64) int64 {
	if t.o.Sync.async {
		return max(n, min(n+t.space.maxBuffered.Load(), t.o.MemtableBytes))
	}
	return n
}

// preferredCoverage returns the preferred size to cover: twice as much, to allow for growth.
func (t *Tree) preferredCoverage(n int64) int64 {
	return t.requiredCoverage(max(n, min(max(2*n, minReserveCoverage), t.o.MemtableBytes)))
}

// createReserve makes the reserve. It is called by flushLoop alone.
func (t *Tree) createReserve() error {
	r := &t.reserve
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	n := t.preferredCoverage(t.largestMemtableSize())
	if claimed := t.space.claimed.Load(); claimed > 0 && r.released.Load() && t.freeBytes()-claimed < reserveBytes(n) {
		return ErrNoSpace // A running merge would fail, and that may be what makes room.
	}
	f, err := t.o.FS.Create(t.reserveName())
	if err != nil {
		return err
	}
	if err := f.Allocate(0, reserveBytes(n)); err != nil {
		r.released.Store(errors.Is(err, ErrNoSpace))
		return errors.Join(err, f.Close(), t.o.FS.Remove(t.reserveName()))
	}
	r.file = f
	r.released.Store(false)
	r.covers.Store(n)
	wake(t.prepareSignal)
	return nil
}

// reserveGrowthStep is how much more than needed the reserve covers when writers wait for it.
const reserveGrowthStep = 64 << 10

// ensureReserveCovers has the reserve, if there is one, cover a memtable of n bytes. An ErrNoSpace says
// that there is no room for that.
func (t *Tree) ensureReserveCovers(n int64) error {
	return t.extendReserve(n, max(t.requiredCoverage(n), min(t.requiredCoverage(n)+reserveGrowthStep, t.o.MemtableBytes)))
}

// extendReserve has the reserve cover a memtable of n bytes, and as much as is wanted if there is
// room.
func (t *Tree) extendReserve(n, wanted int64) error {
	r := &t.reserve
	if c := r.covers.Load(); c == 0 || t.requiredCoverage(n) <= c {
		return nil
	}
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	if r.file == nil || t.requiredCoverage(n) <= r.covers.Load() {
		return nil
	}
	have := reserveBytes(r.covers.Load())
	var err error
	for _, want := range []int64{wanted, t.requiredCoverage(n)} {
		if err = r.file.Allocate(have, reserveBytes(want)-have); err == nil {
			r.covers.Store(want)
			return nil
		}
	}
	if errors.Is(err, ErrNoSpace) {
		return fmt.Errorf("lsm: keeping room to flush a memtable: %w", ErrNoSpace)
	}
	t.o.Logger.Warn("lsm: the reserve for a full volume cannot grow; it is made anew", "error", err)
	t.deleteReserveLocked()
	return nil
}

// growReserveAhead has the reserve grow before writers have to wait for that. Where the volume is
// nearly full it does not try: merges need that space, and a file system may take all there is before it refuses.
func (t *Tree) growReserveAhead() {
	n := t.active.Load().size()
	if !t.isReserveLow(n) {
		return
	}
	n = min(2*n, t.o.MemtableBytes)
	spare := min(t.freeBytes(), -t.space.shortfall.Load()/spareDivisor)
	if wanted := t.preferredCoverage(n); reserveBytes(wanted)-reserveBytes(t.reserve.covers.Load()) < spare {
		_ = t.extendReserve(n, wanted) // else the writers meet it
	}
}

// isReserveLow reports whether a memtable of n bytes will soon need a larger reserve.
func (t *Tree) isReserveLow(n int64) bool {
	c := t.reserve.covers.Load()
	return c > 0 && t.requiredCoverage(min(2*n, t.o.MemtableBytes)) > c
}

// prepareSegment preallocates the next log segment, unless there is no reserve. What is free then
// is all that flushes and manifest edits have, also those still to come. flushLoop signals when
// the reserve is back.
func (t *Tree) prepareSegment() error {
	t.reserve.lock <- struct{}{}
	defer func() { <-t.reserve.lock }()
	if t.reserve.file == nil {
		return nil
	}
	return t.log.Prepare()
}

// beginSegment rotates the log. A segment is nearly as large as the reserve, so none is
// preallocated from the space that the reserve has released. It does not take the turn, or the
// log would wait for the reserve's file.
func (t *Tree) beginSegment(group []byte) error {
	if t.reserve.released.Load() {
		return t.log.RotateWithoutPrealloc(group)
	}
	return t.log.Rotate(group)
}

// beginSegment is Tree.beginSegment for a recovery. If the last process has left too small a reserve, or none,
// then what is free may be needed to flush the replayed memtables.
func (r *recovery) beginSegment(group []byte) error {
	var replayed int64
	for _, m := range r.mems {
		replayed = max(replayed, m.size())
	}
	left, _ := r.t.o.FS.Stat(r.t.reserveName()) // After an error it has no size.
	if replayed > reserveGrowthStep && left.Size < replayed {
		return r.t.log.RotateWithoutPrealloc(group)
	}
	return r.t.log.Rotate(group)
}

// isReserveAwaitingRetry reports whether the reserve was given up for a flush, and flushLoop has yet to try to make
// it again. Whatever took its space meanwhile would keep it from coming back.
func (t *Tree) isReserveAwaitingRetry() bool {
	return t.reserve.released.Load() && !t.flushBlocked.Load()
}

// releaseReserve gives the space of the reserve to whoever comes first. It reports
// whether there was any.
func (t *Tree) releaseReserve() bool {
	t.reserve.lock <- struct{}{}
	defer func() { <-t.reserve.lock }()
	return t.releaseReserveLocked()
}

// withReservedSpace runs write with the space of the reserve and of the room file. It holds the reserve's
// turn meanwhile, or flushLoop would take that space back.
func (t *Tree) withReservedSpace(write func() error) error {
	t.reserve.lock <- struct{}{}
	defer func() { <-t.reserve.lock }()
	t.releaseReserveLocked()
	t.releaseHeadroom()
	return write()
}

// releaseReserveLocked is releaseReserve for a caller that holds the reserve's turn.
func (t *Tree) releaseReserveLocked() bool {
	t.reserve.released.Store(true)
	if t.reserve.file == nil {
		// The reserve of the last process stays until the first flushes are done.
		return t.o.FS.Remove(t.reserveName()) == nil
	}
	t.o.Logger.Warn("lsm: the volume is full; the reserve is used")
	return t.deleteReserveLocked()
}

// deleteReserveLocked deletes the reserve, which is recreated when there is space. The caller
// holds the reserve's turn.
func (t *Tree) deleteReserveLocked() bool {
	r := &t.reserve
	r.covers.Store(0)
	r.file.Close()
	r.file = nil
	wake(t.flushSignal)
	return t.o.FS.Remove(t.reserveName()) == nil
}

// lendReserve releases half of what the reserve has beyond the needs of the memtables and of what waits for the log, and reports
// whether it did. A reserve that was made anew may have taken all that was free, and left the log no room for a delete.
func (t *Tree) lendReserve(group int64) bool {
	r := &t.reserve
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	surplus := r.covers.Load() - (t.largestMemtableSize() + group + t.queue.Bytes())
	if r.file == nil || surplus < 2*group {
		return false
	}
	covers := r.covers.Add(-surplus / 2)
	return r.file.Truncate(reserveBytes(covers)) == nil
}

// shrinkReserve gives back what the reserve had grown by for memtables that are flushed.
func (t *Tree) shrinkReserve() error {
	r := &t.reserve
	r.lock <- struct{}{}
	defer func() { <-r.lock }()
	n := t.preferredCoverage(t.largestMemtableSize())
	if r.file == nil || n >= r.covers.Load() {
		return nil
	}
	r.covers.Store(n)
	t.queue.Signal() // the log may just have admitted a group by the old size, and has to look again
	return r.file.Truncate(reserveBytes(n))
}

// closeReserve shrinks the reserve to the size that the next Open needs. All background
// work has stopped.
func (t *Tree) closeReserve() {
	r := &t.reserve
	if r.file == nil {
		return
	}
	if n := max(t.largestMemtableSize(), min(minReserveCoverage, t.o.MemtableBytes)); n < r.covers.Load() {
		_ = r.file.Truncate(reserveBytes(n)) // too much is as good
	}
	r.file.Close()
}

// Log segments, the reserve and the memtable grow with the writers, whatever remains of their records. A
// tree at rest gives that back, so that its disk and memory follow the live data.

const (
	// A tree at rest keeps a log of up to idleLogBytes, or of one part in idleLogDivisor of its tables.
	// The share keeps a large tree with a slow writer from making many tiny tables.
	idleLogBytes   = 2 << 20
	idleLogDivisor = 16
)

// shrinkLogAndReserve flushes a log that is too large for the tree, and lets the next segments and the reserve
// begin small again. It is called by samplingLoop while the tree is at rest.
func (t *Tree) shrinkLogAndReserve() error {
	if !t.isLogOversized() {
		return nil
	}
	if err := t.log.Shrink(); err != nil {
		return err
	}
	if t.flushAll(&rotationRequest{lowPriority: true, force: true}) != nil {
		return nil // flushLoop reports its own failures
	}
	return t.shrinkReserve()
}

// isLogOversized reports whether the active memtable's records, or the largest segment, are more than a
// tree at rest keeps.
func (t *Tree) isLogOversized() bool {
	v := t.acquireVersion(0)
	defer t.releaseVersion(v, 0)
	var tables int64
	for f := range v.tables() {
		tables += int64(f.Bytes)
	}
	return max(v.mems[0].logBytes.Load(), t.log.LargestSegmentBytes()) > max(idleLogBytes, tables/idleLogDivisor)
}

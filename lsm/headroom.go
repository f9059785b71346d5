package lsm

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"sync/atomic"
	"time"

	"example.com/kvstore/lsm/internal/base"
	"example.com/kvstore/vclock"
)

// Freeing space takes space: deletes must be logged, flushed and compacted. So puts are
// refused while there is too little to flush the memtables and merge the largest slice.
// Deletes and small system records ("notes") are still accepted. They are slowed down once they
// take the room for merges.
//
// Other programs may fill the volume too. When space gets short, the space for merges
// is therefore claimed in the file "room", which is deleted when a merge needs it. The
// log and flushes may borrow only a part, since deletes free nothing without a merge.
// Only a flush that fits in no other way gets all of it. The file need not survive a crash.

// spaceState is what a tree knows of its volume.
type spaceState struct {
	refusingPuts         atomic.Bool   // values are refused
	usingCompactionSpace atomic.Bool   // and what is still written has begun to take the room for merges
	shortfall            atomic.Int64  // bytes that must become free for that to end
	bytesToDelete        atomic.Int64  // or bytes of keys and values that must be deleted
	owedCredit           atomic.Int64  // bytes of owed values that are accepted all the same
	nextCheckAt          atomic.Int64  // so many bytes of the log until the next look
	mustCheckAt          atomic.Int64  // and until the spare space may be gone, as a byte also takes room in the reserve and in a table
	maxBuffered          atomic.Int64  // bytes by which writers may be ahead of a lazy log: see share
	checkSignal          chan struct{} // capacity 1: wakes headroomLoop
	checkDone            chan struct{} // capacity 1: wakes awaitSpaceCheck
	samplingSignal       chan struct{} // capacity 1: wakes samplingLoop while tight is set

	claimed atomic.Int64 // bytes that the running compactions may write to this volume

	fileLock  chan struct{} // capacity 1: the turn to change the room file and what follows
	fileBytes atomic.Int64  // bytes of the room file
	lent      atomic.Bool   // a part of it was, since it was last resized
}

const (
	// spaceCheckInterval is how often an idle tree checks free space. See samplingInterval for the
	// odd nanoseconds.
	spaceCheckInterval = 10*time.Second + 53*time.Nanosecond
	// spaceCheckTimeout is how long writers wait for a look at a volume that may be nearly full.
	spaceCheckTimeout = time.Second
	// compactionWaitPause is how long the log waits for merges whenever it has taken minCheckBytes bytes or more from their room.
	compactionWaitPause = 250 * time.Millisecond
	// Free space is checked again after 1/spareDivisor of the spare space was written.
	// That amount is at least minCheckBytes and, since other programs use the volume too,
	// at most 1/spareDivisor of a memtable.
	spareDivisor, minCheckBytes = 4, 64 << 10
	// bufferedDivisor is the part of the spare space, as a divisor, that may wait for a lazy log. As much again is
	// being written, and each byte takes room in the log, in the reserve and in a table.
	bufferedDivisor = 16
	// maxCompactionHeadroom bounds the room for merges: volumes of which this would be a large part
	// have small slices.
	maxCompactionHeadroom = 1 << 30
	// loanDivisor is the part of the room for merges that the log and flushes may have, as a divisor.
	loanDivisor = 4
	// smallSystemValueBytes bounds a value of a system key, other than those of SystemToken, that counts as
	// a note.
	smallSystemValueBytes = 64
	// minGarbageShare is the least part of a slice that is worth a merge, even on a full volume.
	minGarbageShare = 0.01
)

// checkSpaceIfDue has headroomLoop look at the volume when so much was logged that its room may have become
// short. It is called by logLoop before each group.
func (t *Tree) checkSpaceIfDue() {
	logged := int64(t.stats.logBytes.Load())
	if logged < t.space.nextCheckAt.Load() {
		return
	}
	switch {
	case t.space.usingCompactionSpace.Load() && !t.closing.Load():
		t.yieldToCompactions()
		t.awaitSpaceCheck()
	case logged >= t.space.mustCheckAt.Load()+minCheckBytes:
		t.awaitSpaceCheck() // If headroomLoop is held up, writers would take the room that deletes and merges need.
	default:
		wake(t.space.checkSignal)
	}
}

// yieldToCompactions holds the log up while the garbage is looked for and merged away. Deletes take space until
// then, and at full speed they would leave too little for any merge.
func (t *Tree) yieldToCompactions() {
	wake(t.space.samplingSignal)
	t.syncBeforeWait()
	t.pause(compactionWaitPause)
}

// awaitSpaceCheck waits for headroomLoop's next look at the volume. A volume that does not tell its free
// space in time holds writers up once. Until it answers, only the file system can refuse them.
func (t *Tree) awaitSpaceCheck() {
	select {
	case <-t.space.checkDone: // an earlier look
	default:
	}
	latest := t.space.mustCheckAt.Load()
	wake(t.space.checkSignal)
	select {
	case <-t.space.checkDone:
	case <-time.After(spaceCheckTimeout):
		t.space.mustCheckAt.CompareAndSwap(latest, math.MaxInt64/2)
		t.space.usingCompactionSpace.Store(false)
	case <-t.failed:
	case <-t.stopping:
	}
}

// headroomLoop watches the room of the volume.
func (t *Tree) headroomLoop() {
	defer t.workers.Done()
	timer := time.NewTimer(spaceCheckInterval)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
		case <-t.space.checkSignal:
		case <-t.failed:
			return
		case <-t.stopping:
			return
		}
		forCompaction, slack := t.checkSpaceNow()
		wake(t.space.checkDone)
		if t.space.fileBytes.Load() > 0 {
			t.statHeadroomFile() // Somebody may have deleted or emptied the file to make room.
		}
		t.adjustHeadroomFile(forCompaction, slack)
		if t.space.refusingPuts.Load() {
			wake(t.compactSignal) // a trim may fit by now
			timer.Reset(retryAfter)
		} else {
			timer.Reset(spaceCheckInterval)
		}
	}
}

// freeBytes returns the volume's free bytes. If that is unknown it assumes plenty, and
// leaves it to the file system to refuse.
func (t *Tree) freeBytes() int64 {
	const unknown = math.MaxInt64 / 2 // what is held can be added
	free, err := t.o.FS.Free(t.dir)
	if err != nil {
		return unknown
	}
	return min(free, unknown)
}

// checkSpaceNow decides whether puts are accepted. It returns the space that a merge needs,
// and the spare space beyond what is set aside.
func (t *Tree) checkSpaceNow() (forCompaction, slack int64) {
	logged := int64(t.stats.logBytes.Load())
	free := t.freeBytes()
	v := t.acquireVersion(0)
	if v == nil {
		return 0, 0
	}
	free += t.space.fileBytes.Load()
	forFlush, forCompaction := t.requiredFreeSpace(v)
	defer t.releaseVersion(v, 0)
	required := forFlush + forCompaction
	if t.space.refusingPuts.Load() || free < required {
		required += required / spareDivisor // so that it does not change with every write
	}
	slack = free - required
	t.space.nextCheckAt.Store(logged + min(max(slack/spareDivisor, minCheckBytes), t.o.MemtableBytes/spareDivisor))
	refusingPuts := slack < 0
	t.space.shortfall.Store(-slack)
	t.space.bytesToDelete.Store(v.bytesToDelete(-slack))
	// Owed values get only the margin, or deletes could outrun the merges. Each of their bytes takes room several times.
	t.space.owedCredit.Store((free - forFlush - forCompaction) / spareDivisor)
	spare := slack
	if refusingPuts {
		written := max(t.space.claimed.Load()-t.pacing.reading.Load(), 0) // Running merges will give that back.
		spare = free + written - v.unflushedBytes() - forCompaction
	}
	t.space.usingCompactionSpace.Store(spare < 0)
	t.divideSpareSpace(logged, max(spare, 0))
	was := t.space.refusingPuts.Swap(refusingPuts)
	if was != refusingPuts {
		t.o.Logger.Warn("lsm: the volume is nearly full, or was", "values are refused", refusingPuts, "free", free, "set aside", required)
		wake(t.space.samplingSignal)
	}
	return forCompaction, slack
}

// unflushedBytes is what the tables of the memtables will take.
func (v *version) unflushedBytes() (bytes int64) {
	for _, m := range v.mems {
		bytes += m.size()
	}
	return bytes
}

// divideSpareSpace bounds all that takes space before the next look at the volume, so that it fits into spare bytes.
// That includes what waits for a lazy log, which cannot refuse records that were acknowledged.
func (t *Tree) divideSpareSpace(logged, spare int64) {
	t.space.mustCheckAt.Store(logged + spare/spareDivisor)
	t.log.SetPreallocLimit(spare / spareDivisor)
	if t.o.Sync.async {
		ahead := min(max(spare/bufferedDivisor, minCheckBytes), int64(t.o.LogBufferBytes))
		t.space.maxBuffered.Store(ahead)
		t.queue.SetSoftLimit(int(ahead))
	}
}

// bytesToDelete returns how many bytes of keys and values must be deleted for merges to free so many bytes. That
// includes the garbage that is not worth a merge, and allows for compression.
func (v *version) bytesToDelete(free int64) int64 {
	stays := minGarbageShare*float64(v.bytes) + float64(minGarbageBytes*len(v.slices))
	rawPerStored := max(float64(v.rawBytes)/float64(max(v.bytes, 1)), 1)
	return int64((float64(max(free, 0)) + stays) * rawPerStored)
}

// statHeadroomFile takes the size of the room file from the file system.
func (t *Tree) statHeadroomFile() {
	t.space.fileLock <- struct{}{}
	defer func() { <-t.space.fileLock }()
	info, err := t.o.FS.Stat(path.Join(t.dir, base.RoomName))
	switch {
	case err == nil:
		t.space.fileBytes.Store(info.Size)
	case errors.Is(err, fs.ErrNotExist):
		t.space.fileBytes.Store(0)
	}
}

// adjustHeadroomFile has the room for merges in a file as long as the volume is short of it. It is
// called by headroomLoop alone.
func (t *Tree) adjustHeadroomFile(forCompaction, slack int64) {
	if slack > 2*forCompaction+minCheckBytes {
		t.releaseHeadroom()
		return
	}
	t.space.fileLock <- struct{}{}
	defer func() { <-t.space.fileLock }()
	held := t.space.fileBytes.Load()
	available := forCompaction + slack
	// The file must not grow by what running merges may write, or one that takes longer than
	// the time between two looks would fail each time. A reserve that is due comes first, too.
	unclaimed := available - t.space.claimed.Load()
	if t.isReserveAwaitingRetry() {
		unclaimed = 0
	}
	want := min(forCompaction, available, max(held, unclaimed))
	nearlyRight := held >= want-want/spareDivisor && held <= want+want/spareDivisor
	if t.reserve.released.Load() && held > available {
		nearlyRight = false // The file has space that flushes need, and they have no other.
	}
	if t.space.lent.Load() && want == min(forCompaction, available) && want != held {
		nearlyRight = false // A loan can be settled now. Until then the file gives no other one.
	}
	if want < minCheckBytes || nearlyRight {
		return
	}
	resized := t.resizeHeadroomFile(want)
	if resized {
		t.space.lent.Store(false)
	}
}

// resizeHeadroomFile gives the room file a size, and reports whether it could. The file is changed in
// place: made anew, its space would be free for a moment, and a compaction would count on it. The
// caller holds the turn.
func (t *Tree) resizeHeadroomFile(size int64) bool {
	name := path.Join(t.dir, base.RoomName)
	held := t.space.fileBytes.Load()
	open := t.o.FS.OpenReadWrite
	if held == 0 {
		open = t.o.FS.Create
	}
	f, err := open(name)
	if err != nil {
		return false
	}
	defer f.Close()
	if size < held {
		err = f.Truncate(size)
	} else {
		err = f.Allocate(held, size-held)
	}
	if err != nil {
		_ = f.Truncate(held) // A file system may take all there is before it refuses.
		return false
	}
	t.space.fileBytes.Store(size)
	return true
}

// releaseHeadroom gives the room that is kept in a file to a merge.
func (t *Tree) releaseHeadroom() {
	t.space.fileLock <- struct{}{}
	defer func() { <-t.space.fileLock }()
	held := t.space.fileBytes.Swap(0)
	if held > 0 {
		t.o.FS.Remove(path.Join(t.dir, base.RoomName))
	}
}

// releaseHeadroomForFlush releases the whole room file if the flush of m fits only with that, and reports whether it did.
// The flush gives the space back with the log that it releases, and no merge sees its deletes before.
func (t *Tree) releaseHeadroomForFlush(m *memTable) bool {
	held := t.space.fileBytes.Load()
	if held == 0 || t.freeBytes()+held < m.size() {
		return false
	}
	t.releaseHeadroom()
	return true
}

// lendHeadroom releases part of the room file for the log or a flush, once, and reports
// whether it did.
func (t *Tree) lendHeadroom() bool {
	t.space.fileLock <- struct{}{}
	defer func() { <-t.space.fileLock }()
	held := t.space.fileBytes.Load()
	if t.space.lent.Load() || held == 0 {
		return false
	}
	t.space.lent.Store(true)
	return t.resizeHeadroomFile(held - held/loanDivisor)
}

// requiredFreeSpace returns the free space required to accept puts: for flushing the memtables,
// and for a merge.
func (t *Tree) requiredFreeSpace(v *version) (forFlush, forCompaction int64) {
	for _, m := range v.mems {
		if m.Count() > 0 {
			forFlush += m.Bytes()
		}
	}
	for _, s := range v.slices {
		bytes := int64(0)
		for _, r := range s {
			bytes += int64(r.bytes)
		}
		forCompaction = max(forCompaction, bytes)
	}
	forCompaction = min(forCompaction, maxCompactionHeadroom)
	return forFlush + forFlush/4, forCompaction + forCompaction/(loanDivisor-1) + minCheckBytes
}

// checkHeadroom refuses a batch that would take space which deletes and merges need.
func (t *Tree) checkHeadroom(batch []Record) error {
	if !t.space.refusingPuts.Load() || t.closing.Load() || t.failure() != nil {
		return nil // A tree that is closed or has failed gives that reason instead.
	}
	for i := range batch {
		if t.AcceptsWhenFull(&batch[i]) {
			continue
		}
		accepted := batch[i].Owed && t.chargeOwedValue(&batch[i])
		if !accepted {
			wake(t.space.checkSignal) // Space may have been freed since the last look.
			return t.Full()
		}
	}
	return nil
}

// chargeOwedValue counts an owed value, and reports whether there is room for it. The next look at the volume sets the count right.
func (t *Tree) chargeOwedValue(r *Record) bool {
	return t.space.owedCredit.Add(-int64(base.EncodedLen(r))) >= 0
}

// Full returns the ErrNoSpace with which values are refused while the volume is too full for them, and otherwise nil.
func (t *Tree) Full() error {
	if !t.space.refusingPuts.Load() || t.failure() != nil {
		return nil
	}
	return fmt.Errorf("lsm: delete %d MB of data, or make %d MB free: what is left is kept for deletes and for merges, which make room: %w",
		t.space.bytesToDelete.Load()/1e6+1, t.space.shortfall.Load()/1e6+1, ErrNoSpace)
}

// AcceptsWhenFull reports whether a record is accepted even while the volume is too full for values.
// A batch is refused whole if one of its records is not.
func (t *Tree) AcceptsWhenFull(r *Record) bool {
	return isDeleteOrSmallSystemRecord(r) || (t.o.Vital != nil && t.o.Vital(r))
}

// isDeleteOrSmallSystemRecord reports whether a record is a delete or a small system record.
func isDeleteOrSmallSystemRecord(r *Record) bool {
	switch {
	case r.Kind == Tombstone || r.Token == SystemToken:
		return true
	case r.Kind == Value:
		return r.Token >= FirstSystemToken && len(r.Value) <= smallSystemValueBytes
	}
	s, err := vclock.DecodeSet(r.Value)
	if err != nil {
		return false
	}
	for i := range s.Siblings {
		if !s.Siblings[i].Tombstone {
			return false
		}
	}
	return true
}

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

// space is what a tree knows of its volume.
type space struct {
	tight  atomic.Bool   // values are refused
	outrun atomic.Bool   // and what is still written has begun to take the room for merges
	short  atomic.Int64  // bytes that must become free for that to end
	excess atomic.Int64  // or bytes of keys and values that must be deleted
	credit atomic.Int64  // bytes of owed values that are accepted all the same
	gauge  atomic.Int64  // so many bytes of the log until the next look
	latest atomic.Int64  // and until the spare space may be gone, as a byte also takes room in the reserve and in a table
	ahead  atomic.Int64  // bytes by which writers may be ahead of a lazy log: see share
	look   chan struct{} // capacity 1: wakes headroomLoop
	looked chan struct{} // capacity 1: wakes awaitGauge
	shrunk chan struct{} // capacity 1: wakes surveyLoop while tight is set

	claimed atomic.Int64 // bytes that the running compactions may write to this volume

	turn chan struct{} // capacity 1: the turn to change the room file and what follows
	held atomic.Int64  // bytes of the room file
	lent atomic.Bool   // a part of it was, since it was last resized
}

const (
	// headroomEvery is how often an idle tree checks free space. See surveyEvery for the
	// odd nanoseconds.
	headroomEvery = 10*time.Second + 53*time.Nanosecond
	// gaugeWithin is how long writers wait for a look at a volume that may be nearly full.
	gaugeWithin = time.Second
	// outrunPause is how long the log waits for merges whenever it has taken leastSlack bytes or more from their room.
	outrunPause = 250 * time.Millisecond
	// Free space is checked again after 1/slackShare of the spare space was written.
	// That amount is at least leastSlack and, since other programs use the volume too,
	// at most 1/slackShare of a memtable.
	slackShare, leastSlack = 4, 64 << 10
	// aheadShare is the part of the spare space, as a divisor, that may wait for a lazy log. As much again is
	// being written, and each byte takes room in the log, in the reserve and in a table.
	aheadShare = 16
	// maxMergeHeadroom bounds the room for merges: volumes of which this would be a large part
	// have small slices.
	maxMergeHeadroom = 1 << 30
	// lentShare is the part of the room for merges that the log and flushes may have, as a divisor.
	lentShare = 4
	// noteBytes bounds a value of a system key, other than those of SystemToken, that counts as
	// a note.
	noteBytes = 64
	// leastShare is the least part of a slice that is worth a merge, even on a full volume.
	leastShare = 0.01
)

// gauge has headroomLoop look at the volume when so much was logged that its room may have become
// short. It is called by logLoop before each group.
func (t *Tree) gauge() {
	logged := int64(t.stats.logBytes.Load())
	if logged < t.space.gauge.Load() {
		return
	}
	switch {
	case t.space.outrun.Load() && !t.closing.Load():
		t.yieldToMerges()
		t.awaitGauge()
	case logged >= t.space.latest.Load()+leastSlack:
		t.awaitGauge() // If headroomLoop is held up, writers would take the room that deletes and merges need.
	default:
		kick(t.space.look)
	}
}

// yieldToMerges holds the log up while the garbage is looked for and merged away. Deletes take space until
// then, and at full speed they would leave too little for any merge.
func (t *Tree) yieldToMerges() {
	kick(t.space.shrunk)
	t.syncBeforeWait()
	t.pause(outrunPause)
}

// awaitGauge waits for headroomLoop's next look at the volume. A volume that does not tell its free
// space in time holds writers up once. Until it answers, only the file system can refuse them.
func (t *Tree) awaitGauge() {
	select {
	case <-t.space.looked: // an earlier look
	default:
	}
	latest := t.space.latest.Load()
	kick(t.space.look)
	select {
	case <-t.space.looked:
	case <-time.After(gaugeWithin):
		t.space.latest.CompareAndSwap(latest, math.MaxInt64/2)
		t.space.outrun.Store(false)
	case <-t.failed:
	case <-t.stopping:
	}
}

// headroomLoop watches the room of the volume.
func (t *Tree) headroomLoop() {
	defer t.workers.Done()
	timer := time.NewTimer(headroomEvery)
	defer timer.Stop()
	for {
		select {
		case <-timer.C:
		case <-t.space.look:
		case <-t.failed:
			return
		case <-t.stopping:
			return
		}
		merge, slack := t.gaugeNow()
		kick(t.space.looked)
		if t.space.held.Load() > 0 {
			t.measureHeadroom() // Somebody may have deleted or emptied the file to make room.
		}
		t.keepHeadroom(merge, slack)
		if t.space.tight.Load() {
			kick(t.compactKick) // a trim may fit by now
			timer.Reset(retryAfter)
		} else {
			timer.Reset(headroomEvery)
		}
	}
}

// free returns the volume's free bytes. If that is unknown it assumes plenty, and
// leaves it to the file system to refuse.
func (t *Tree) free() int64 {
	const unknown = math.MaxInt64 / 2 // what is held can be added
	free, err := t.o.FS.Free(t.dir)
	if err != nil {
		return unknown
	}
	return min(free, unknown)
}

// gaugeNow decides whether puts are accepted. It returns the space that a merge needs,
// and the spare space beyond what is set aside.
func (t *Tree) gaugeNow() (merge, slack int64) {
	logged := int64(t.stats.logBytes.Load())
	free := t.free()
	v := t.acquire(0)
	if v == nil {
		return 0, 0
	}
	free += t.space.held.Load()
	memory, merge := t.setAside(v)
	defer t.release(v, 0)
	aside := memory + merge
	if t.space.tight.Load() || free < aside {
		aside += aside / slackShare // so that it does not change with every write
	}
	slack = free - aside
	t.space.gauge.Store(logged + min(max(slack/slackShare, leastSlack), t.o.MemtableBytes/slackShare))
	tight := slack < 0
	t.space.short.Store(-slack)
	t.space.excess.Store(v.toDelete(-slack))
	// Owed values get only the margin, or deletes could outrun the merges. Each of their bytes takes room several times.
	t.space.credit.Store((free - memory - merge) / slackShare)
	spare := slack
	if tight {
		written := max(t.space.claimed.Load()-t.load.reading.Load(), 0) // Running merges will give that back.
		spare = free + written - v.unflushed() - merge
	}
	t.space.outrun.Store(spare < 0)
	t.share(logged, max(spare, 0))
	was := t.space.tight.Swap(tight)
	if was != tight {
		t.o.Logger.Warn("lsm: the volume is nearly full, or was", "values are refused", tight, "free", free, "set aside", aside)
		kick(t.space.shrunk)
	}
	return merge, slack
}

// unflushed is what the tables of the memtables will take.
func (v *version) unflushed() (bytes int64) {
	for _, m := range v.mems {
		bytes += m.size()
	}
	return bytes
}

// share bounds all that takes space before the next look at the volume, so that it fits into spare bytes.
// That includes what waits for a lazy log, which cannot refuse records that were acknowledged.
func (t *Tree) share(logged, spare int64) {
	t.space.latest.Store(logged + spare/slackShare)
	t.log.Limit(spare / slackShare)
	if t.o.Sync.lazy {
		ahead := min(max(spare/aheadShare, leastSlack), int64(t.o.LogBufferBytes))
		t.space.ahead.Store(ahead)
		t.queue.Allow(int(ahead))
	}
}

// toDelete returns how many bytes of keys and values must be deleted for merges to free so many bytes. That
// includes the garbage that is not worth a merge, and allows for compression.
func (v *version) toDelete(free int64) int64 {
	stays := leastShare*float64(v.bytes) + float64(leastWaste*len(v.slices))
	rawPerStored := max(float64(v.rawBytes)/float64(max(v.bytes, 1)), 1)
	return int64((float64(max(free, 0)) + stays) * rawPerStored)
}

// measureHeadroom takes the size of the room file from the file system.
func (t *Tree) measureHeadroom() {
	t.space.turn <- struct{}{}
	defer func() { <-t.space.turn }()
	info, err := t.o.FS.Stat(path.Join(t.dir, base.RoomName))
	switch {
	case err == nil:
		t.space.held.Store(info.Size)
	case errors.Is(err, fs.ErrNotExist):
		t.space.held.Store(0)
	}
}

// keepHeadroom has the room for merges in a file as long as the volume is short of it. It is
// called by headroomLoop alone.
func (t *Tree) keepHeadroom(merge, slack int64) {
	if slack > 2*merge+leastSlack {
		t.useHeadroom()
		return
	}
	t.space.turn <- struct{}{}
	defer func() { <-t.space.turn }()
	held := t.space.held.Load()
	available := merge + slack
	// The file must not grow by what running merges may write, or one that takes longer than
	// the time between two looks would fail each time. A reserve that is due comes first, too.
	unclaimed := available - t.space.claimed.Load()
	if t.reserveDue() {
		unclaimed = 0
	}
	want := min(merge, available, max(held, unclaimed))
	nearlyRight := held >= want-want/slackShare && held <= want+want/slackShare
	if t.reserve.spent.Load() && held > available {
		nearlyRight = false // The file has space that flushes need, and they have no other.
	}
	if t.space.lent.Load() && want == min(merge, available) && want != held {
		nearlyRight = false // A loan can be settled now. Until then the file gives no other one.
	}
	if want < leastSlack || nearlyRight {
		return
	}
	resized := t.resizeHeadroom(want)
	if resized {
		t.space.lent.Store(false)
	}
}

// resizeHeadroom gives the room file a size, and reports whether it could. The file is changed in
// place: made anew, its space would be free for a moment, and a compaction would count on it. The
// caller holds the turn.
func (t *Tree) resizeHeadroom(size int64) bool {
	name := path.Join(t.dir, base.RoomName)
	held := t.space.held.Load()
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
	t.space.held.Store(size)
	return true
}

// useHeadroom gives the room that is kept in a file to a merge.
func (t *Tree) useHeadroom() {
	t.space.turn <- struct{}{}
	defer func() { <-t.space.turn }()
	held := t.space.held.Swap(0)
	if held > 0 {
		t.o.FS.Remove(path.Join(t.dir, base.RoomName))
	}
}

// giveHeadroomTo releases the whole room file if the flush of m fits only with that, and reports whether it did.
// The flush gives the space back with the log that it releases, and no merge sees its deletes before.
func (t *Tree) giveHeadroomTo(m *mem) bool {
	held := t.space.held.Load()
	if held == 0 || t.free()+held < m.size() {
		return false
	}
	t.useHeadroom()
	return true
}

// lendHeadroom releases part of the room file for the log or a flush, once, and reports
// whether it did.
func (t *Tree) lendHeadroom() bool {
	t.space.turn <- struct{}{}
	defer func() { <-t.space.turn }()
	held := t.space.held.Load()
	if t.space.lent.Load() || held == 0 {
		return false
	}
	t.space.lent.Store(true)
	return t.resizeHeadroom(held - held/lentShare)
}

// setAside returns the free space required to accept puts: for flushing the memtables,
// and for a merge.
func (t *Tree) setAside(v *version) (memory, merge int64) {
	for _, m := range v.mems {
		if m.Count() > 0 {
			memory += m.Bytes()
		}
	}
	for _, s := range v.slices {
		bytes := int64(0)
		for _, r := range s {
			bytes += int64(r.bytes)
		}
		merge = max(merge, bytes)
	}
	merge = min(merge, maxMergeHeadroom)
	return memory + memory/4, merge + merge/(lentShare-1) + leastSlack
}

// checkHeadroom refuses a batch that would take space which deletes and merges need.
func (t *Tree) checkHeadroom(batch []Record) error {
	if !t.space.tight.Load() || t.closing.Load() || t.failure() != nil {
		return nil // A tree that is closed or has failed gives that reason instead.
	}
	for i := range batch {
		if t.AcceptsWhenFull(&batch[i]) {
			continue
		}
		accepted := batch[i].Owed && t.takeCredit(&batch[i])
		if !accepted {
			kick(t.space.look) // Space may have been freed since the last look.
			return t.Full()
		}
	}
	return nil
}

// takeCredit counts an owed value, and reports whether there is room for it. The next look at the volume sets the count right.
func (t *Tree) takeCredit(r *Record) bool { return t.space.credit.Add(-int64(base.EncodedLen(r))) >= 0 }

// Full returns the ErrNoSpace with which values are refused while the volume is too full for them, and otherwise nil.
func (t *Tree) Full() error {
	if !t.space.tight.Load() || t.failure() != nil {
		return nil
	}
	return fmt.Errorf("lsm: delete %d MB of data, or make %d MB free: what is left is kept for deletes and for merges, which make room: %w",
		t.space.excess.Load()/1e6+1, t.space.short.Load()/1e6+1, ErrNoSpace)
}

// AcceptsWhenFull reports whether a record is accepted even while the volume is too full for values.
// A batch is refused whole if one of its records is not.
func (t *Tree) AcceptsWhenFull(r *Record) bool {
	return frees(r) || (t.o.Vital != nil && t.o.Vital(r))
}

// frees reports whether a record is a delete or a small system record.
func frees(r *Record) bool {
	switch {
	case r.Kind == Tombstone || r.Token == SystemToken:
		return true
	case r.Kind == Value:
		return r.Token >= FirstSystemToken && len(r.Value) <= noteBytes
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

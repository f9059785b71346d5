package archiver

import (
	"cmp"
	"sync"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/lsm"
	"example.com/kvstore/topology"
)

// maxMarks bounds the epochs of one batch. Beyond it the batch counts as full.
const maxMarks = 256

// readingLasts is for how long records share one reading of the clock, which costs more than copying them.
const readingLasts = 250 * time.Microsecond

// A batch is what the node has logged from the time of its first mark through a later one.
type batch struct {
	archive.Buffer
	marks   []archive.Mark
	epochs  []*topology.Epoch // of the marks
	through int64             // 0 while it takes more
	// follows says that nothing was logged between the batch before and this one.
	follows bool
	// full says that it has ended before it was cut, so that later records were dropped.
	full bool
	hold *store.HoldPoint // where the hold may move once the batch is stored, or nil
}

// A collector gathers what the node logs. When its batch is full it drops records, and the next one does not follow.
type collector struct {
	a  *Archiver
	mu struct {
		sync.Mutex
		batch     *batch
		time      int64     // the last reading of the clock
		readAt    time.Time // when a record has last caused one
		place     *store.Place
		placement uint64
		held      bool // the node has stored some partition
		asleep    bool // the last tail has said that the node is idle
		unsent    bool // a batch was cut and is not stored yet
	}
}

func (c *collector) init(a *Archiver, after int64) {
	c.a = a
	c.mu.batch = new(batch)
	c.mu.time = after
}

// see runs on the path of every write.
func (c *collector) see(r lsm.Record) {
	if r.Token > store.LastToken {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.markLocked()
	b := c.mu.batch
	if archive.Millis(r.Max.Stamp) > c.mu.time || run.Since(c.mu.readAt) > readingLasts {
		c.nowLocked()
		c.mu.readAt = run.Now()
	}
	if b.through != 0 {
		return
	}
	if b.Bytes() >= c.a.BufferBytes {
		c.endLocked()
		return
	}
	b.Add(&r, c.mu.time)
	if c.mu.asleep || b.Bytes() >= c.a.BufferBytes/3 {
		c.mu.asleep = false
		c.a.tails.wake.Set()
	}
}

// nowLocked is never before an earlier reading, or the stamp of a logged record. It dates the marks that were made
// before the node knew the shared time, since its own clock may be wrong.
func (c *collector) nowLocked() int64 {
	clock := &c.a.store.Clock
	stamp, _ := clock.Position(c.a.cluster.Ready())
	c.mu.time = max(c.mu.time, archive.Millis(max(stamp, clock.Last())))
	marks := c.mu.batch.marks
	for i := len(marks) - 1; i >= 0 && marks[i].Time == 0; i-- {
		marks[i].Time = c.mu.time
	}
	return c.mu.time
}

func (c *collector) now() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nowLocked()
}

// Entered marks the epoch that has come into force.
func (a *Archiver) Entered() {
	a.collector.mu.Lock()
	defer a.collector.mu.Unlock()
	a.collector.markLocked()
}

func (c *collector) markLocked() {
	s := c.a.store
	b := c.mu.batch
	place := s.Place()
	if place == c.mu.place {
		return
	}
	if !c.mu.held && len(b.marks) > 1 { // a standby's epochs concern nobody
		b.marks = b.marks[:1]
		b.epochs = b.epochs[:1]
	}
	if c.mu.place == nil && (s.Self.Newcomer || s.Loading.Pending() != nil) {
		b.marks = append(b.marks, archive.Mark{})
		b.epochs = append(b.epochs, nil)
	}
	c.mu.place, c.mu.placement, c.mu.held = place, archive.PlacementOf(place.Epoch), c.mu.held || place.Held.Len() > 0
	c.mu.readAt = time.Time{} // so that the next record dates the mark
	if len(b.marks) >= maxMarks {
		c.endLocked()
	}
	if b.through == 0 {
		b.marks = append(b.marks, archive.Mark{Epoch: place.Number, Placement: c.mu.placement})
		b.epochs = append(b.epochs, place.Epoch)
	}
	if c.a.cluster.Ready() {
		c.nowLocked()
	}
	c.a.tails.wake.Set()
}

// endLocked has the batch take nothing more. It spans at least a millisecond, so that the names of tails ascend.
func (c *collector) endLocked() {
	b, now := c.mu.batch, c.nowLocked()
	c.mu.time = max(now, b.marks[0].Time+1)
	b.through = cmp.Or(b.through, c.mu.time)
}

// cut gives the batch, and goes on with the memory of an earlier one.
func (c *collector) cut(next *batch) *batch {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.markLocked()
	b := c.mu.batch
	next.Reset()
	b.full = b.through != 0
	*next = batch{Buffer: next.Buffer, follows: !b.full, epochs: []*topology.Epoch{c.mu.place.Epoch}}
	c.endLocked()
	next.marks = []archive.Mark{{Time: c.mu.time, Epoch: c.mu.place.Number, Placement: c.mu.placement}}
	c.mu.batch = next
	c.mu.unsent = true
	return b
}

// sent notes that the last batch is stored.
func (c *collector) sent(idle bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.unsent = false
	c.mu.asleep = idle
	if idle && c.mu.batch.Bytes() == 0 {
		c.mu.batch.Buffer = archive.Buffer{}
	}
}

// hasNews reports whether anything has happened that no stored tail tells.
func (c *collector) hasNews() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.unsent || c.mu.batch.hasNews()
}

func (b *batch) hasNews() bool { return b.Bytes() > 0 || len(b.marks) > 1 || !b.follows }

// isFilling reports whether so much has come that the next tail is soon due by its size.
func (c *collector) isFilling() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.batch.Bytes() >= c.a.BufferBytes/8
}

func (c *collector) hasHeld() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.held
}

func (c *collector) placement() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.placement
}

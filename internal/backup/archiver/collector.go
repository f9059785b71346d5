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

// maxEpochMarkers bounds the epochs of one batch. Beyond it the batch counts as full.
const maxEpochMarkers = 256

// clockReadInterval is for how long records share one reading of the clock, which costs more than copying them.
const clockReadInterval = 250 * time.Microsecond

// A tailBatch is what the node has logged from the time of its first mark through a later one.
type tailBatch struct {
	archive.Buffer
	markers []archive.Mark
	epochs  []*topology.Epoch // of the marks
	through int64             // 0 while it takes more
	// follows says that nothing was logged between the batch before and this one.
	follows bool
	// full says that it has ended before it was cut, so that later records were dropped.
	full     bool
	pinPoint *store.HoldPoint // where the hold may move once the batch is stored, or nil
}

// A recordCollector gathers what the node logs. When its batch is full it drops records, and the next one does not follow.
type recordCollector struct {
	a  *Archiver
	mu struct {
		sync.Mutex
		batch                *tailBatch
		time                 int64     // the last reading of the clock
		readAt               time.Time // when a record has last caused one
		place                *store.Place
		placement            uint64
		everStoredPartitions bool // the node has stored some partition
		idle                 bool // the last tail has said that the node is idle
		unsent               bool // a batch was cut and is not stored yet
	}
}

func (c *recordCollector) init(a *Archiver, after int64) {
	c.a = a
	c.mu.batch = new(tailBatch)
	c.mu.time = after
}

// addRecord runs on the path of every write.
func (c *recordCollector) addRecord(r lsm.Record) {
	if r.Token > store.LastToken {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.markEpochLocked()
	b := c.mu.batch
	if archive.Millis(r.Max.Stamp) > c.mu.time || run.Since(c.mu.readAt) > clockReadInterval {
		c.nowLocked()
		c.mu.readAt = run.Now()
	}
	if b.through != 0 {
		return
	}
	if b.Bytes() >= c.a.BufferBytes {
		c.endBatchLocked()
		return
	}
	b.Add(&r, c.mu.time)
	if c.mu.idle || b.Bytes() >= c.a.BufferBytes/3 {
		c.mu.idle = false
		c.a.tails.wake.Set()
	}
}

// nowLocked is never before an earlier reading, or the stamp of a logged record. It dates the marks that were made
// before the node knew the shared time, since its own clock may be wrong.
func (c *recordCollector) nowLocked() int64 {
	clock := &c.a.store.Clock
	stamp, _ := clock.Position(c.a.cluster.Ready())
	c.mu.time = max(c.mu.time, archive.Millis(max(stamp, clock.Last())))
	marks := c.mu.batch.markers
	for i := len(marks) - 1; i >= 0 && marks[i].Time == 0; i-- {
		marks[i].Time = c.mu.time
	}
	return c.mu.time
}

func (c *recordCollector) now() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nowLocked()
}

// Entered marks the epoch that has come into force.
func (a *Archiver) Entered() {
	a.collector.mu.Lock()
	defer a.collector.mu.Unlock()
	a.collector.markEpochLocked()
}

func (c *recordCollector) markEpochLocked() {
	s := c.a.store
	b := c.mu.batch
	place := s.Place()
	if place == c.mu.place {
		return
	}
	if !c.mu.everStoredPartitions && len(b.markers) > 1 { // a standby's epochs concern nobody
		b.markers = b.markers[:1]
		b.epochs = b.epochs[:1]
	}
	if c.mu.place == nil && (s.Self.Newcomer || s.Loading.Pending() != nil) {
		b.markers = append(b.markers, archive.Mark{})
		b.epochs = append(b.epochs, nil)
	}
	c.mu.place, c.mu.placement, c.mu.everStoredPartitions = place, archive.PlacementOf(place.Epoch), c.mu.everStoredPartitions || place.Held.Len() > 0
	c.mu.readAt = time.Time{} // so that the next record dates the mark
	if len(b.markers) >= maxEpochMarkers {
		c.endBatchLocked()
	}
	if b.through == 0 {
		b.markers = append(b.markers, archive.Mark{Epoch: place.Number, Placement: c.mu.placement})
		b.epochs = append(b.epochs, place.Epoch)
	}
	if c.a.cluster.Ready() {
		c.nowLocked()
	}
	c.a.tails.wake.Set()
}

// endBatchLocked has the batch take nothing more. It spans at least a millisecond, so that the names of tails ascend.
func (c *recordCollector) endBatchLocked() {
	b, now := c.mu.batch, c.nowLocked()
	c.mu.time = max(now, b.markers[0].Time+1)
	b.through = cmp.Or(b.through, c.mu.time)
}

// swapBatch gives the batch, and goes on with the memory of an earlier one.
func (c *recordCollector) swapBatch(next *tailBatch) *tailBatch {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.markEpochLocked()
	b := c.mu.batch
	next.Reset()
	b.full = b.through != 0
	*next = tailBatch{Buffer: next.Buffer, follows: !b.full, epochs: []*topology.Epoch{c.mu.place.Epoch}}
	c.endBatchLocked()
	next.markers = []archive.Mark{{Time: c.mu.time, Epoch: c.mu.place.Number, Placement: c.mu.placement}}
	c.mu.batch = next
	c.mu.unsent = true
	return b
}

// markBatchSent notes that the last batch is stored.
func (c *recordCollector) markBatchSent(idle bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.unsent = false
	c.mu.idle = idle
	if idle && c.mu.batch.Bytes() == 0 {
		c.mu.batch.Buffer = archive.Buffer{}
	}
}

// hasUnarchivedChanges reports whether anything has happened that no stored tail tells.
func (c *recordCollector) hasUnarchivedChanges() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.unsent || c.mu.batch.hasUnarchivedChanges()
}

func (b *tailBatch) hasUnarchivedChanges() bool {
	return b.Bytes() > 0 || len(b.markers) > 1 || !b.follows
}

// isFilling reports whether so much has come that the next tail is soon due by its size.
func (c *recordCollector) isFilling() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.batch.Bytes() >= c.a.BufferBytes/8
}

func (c *recordCollector) hasEverStoredPartitions() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.everStoredPartitions
}

func (c *recordCollector) placement() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.placement
}

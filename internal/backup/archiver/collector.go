package archiver

import (
	"cmp"
	"math"
	"sync"
	"time"

	"example.com/kvstore/internal/backup/archive"
	"example.com/kvstore/internal/store"
	"example.com/kvstore/internal/topology"
	"example.com/kvstore/lsm"
)

// maxEpochMarkers limits the number of epochs in one batch. A batch that would exceed it is treated as full.
const maxEpochMarkers = 256

// A batch is uploaded early when it reaches a third of the buffer or maxUploadTriggerBytes, whichever is less. The
// remaining buffer space holds the records that arrive during a slow upload.
const maxUploadTriggerBytes = 16 << 20

// clockReadInterval is how long addRecord may reuse a clock reading. Reading the clock costs more than copying a
// record.
const clockReadInterval = 250 * time.Microsecond

// A logBatch buffers the records of one log segment until they are uploaded.
type logBatch struct {
	archive.RecordBuffer
	markers []archive.EpochMarker
	// epochs[i] is the cluster topology of the membership epoch that markers[i] records.
	epochs []*topology.Epoch
	// through is the batch's end time in Unix milliseconds, or 0 while the batch still accepts records.
	through int64
	// follows is set if no record was missed between the previous batch and this one.
	follows bool
	// gap is set only if the previous batch overflowed and dropped records. It tells an incremental backup which
	// range of timestamps may be missing from the archived log.
	gap timestampBounds
	// full is set if the batch filled up before the uploader took it. Records that arrived in between were dropped.
	full bool
	// pinPoint, if not nil, identifies the tombstones that are safely archived once this batch is uploaded. The
	// store may then purge them.
	pinPoint *store.ArchivePosition
}

// timestampBounds holds bounds for the timestamps of logged records:
//   - floorOfStream is a lower bound for the records logged since the last gap in the archived log.
//   - floorOfDropped is a lower bound for the records that were dropped because the upload buffer was full.
//   - ceiling is an upper bound for all records.
type timestampBounds struct{ floorOfStream, floorOfDropped, ceiling uint64 }

func (s *timestampBounds) resetLowerBounds() {
	s.floorOfStream = math.MaxUint64
	s.floorOfDropped = math.MaxUint64
}

// A recordCollector copies the node's writes into a batch. While the batch is full it drops records, which leaves a
// gap before the next batch.
type recordCollector struct {
	a  *Archiver
	mu struct {
		sync.Mutex
		batch *logBatch
		time  int64 // the last reading of the clock
		// readAt is when addRecord last read the clock.
		readAt                   time.Time
		place                    *store.Place
		lastOwnershipChangeEpoch uint64
		everStoredPartitions     bool
		// idle is set if the last log segment declared the node idle.
		idle bool
		// unsent is set while the uploader has taken a batch but has not yet uploaded it.
		unsent bool
		stamps timestampBounds
		// overflowedAt is the end time, in Unix milliseconds, of the last batch that dropped records, or 0.
		overflowedAt int64
	}
}

func (c *recordCollector) init(a *Archiver, after int64) {
	c.a = a
	c.mu.batch = new(logBatch)
	c.mu.time = after
	c.mu.stamps.resetLowerBounds()
}

// addRecord copies a logged record into the current batch. It runs on the path of every write.
func (c *recordCollector) addRecord(r lsm.Record) {
	if r.Token > store.LastToken {
		// Higher tokens hold the node's internal keys, which are not archived.
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recordEpochChangeLocked()
	b := c.mu.batch
	if archive.TimestampToMillis(r.Max.Stamp) > c.mu.time || time.Since(c.mu.readAt) > clockReadInterval {
		c.refreshClockReadingLocked()
		c.mu.readAt = time.Now()
	}
	floor := max(r.Max.Stamp, 1) - 1
	c.mu.stamps.floorOfStream = min(c.mu.stamps.floorOfStream, floor)
	c.mu.stamps.ceiling = max(c.mu.stamps.ceiling, r.Max.Stamp)
	if b.through == 0 && b.MemoryBytes() >= c.a.BufferBytes {
		c.endBatchLocked()
	}
	if b.through != 0 {
		c.mu.stamps.floorOfDropped = min(c.mu.stamps.floorOfDropped, floor)
		c.mu.overflowedAt = b.through
		return
	}
	b.Add(&r, c.mu.time)
	if c.mu.idle || b.MemoryBytes() >= c.uploadTriggerBytes() {
		c.mu.idle = false
		c.a.logUploader.wake.Set()
	}
}

// refreshClockReadingLocked reads the clock and returns the current time. The result never decreases, and no logged record
// has a later timestamp.
//
// It also stores the result in the batch's undated epoch markers. Markers are left undated during startup, because
// the clock may still be wrong.
func (c *recordCollector) refreshClockReadingLocked() (unixMillis int64) {
	clock := &c.a.store.Clock
	stamp, _ := clock.TimestampForClockSync(c.a.cluster.Ready())
	c.mu.time = max(c.mu.time, archive.TimestampToMillis(max(stamp, clock.Last())))
	marks := c.mu.batch.markers
	for i := len(marks) - 1; i >= 0 && marks[i].Time == 0; i-- {
		marks[i].Time = c.mu.time
	}
	return c.mu.time
}

func (c *recordCollector) now() (unixMillis int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.refreshClockReadingLocked()
}

// advanceTime returns the current time, after moving the collector's clock forward by at least a millisecond. A
// backup that ends at this time therefore ends after every log segment that has been completed so far.
func (c *recordCollector) advanceTime() (unixMillis int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.time++
	return c.refreshClockReadingLocked()
}

// lastClockReading returns the time at which the collector last read or advanced its clock. Records are labelled
// with this time, so none has a later one.
func (c *recordCollector) lastClockReading() (unixMillis int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.time
}

// highestLoggedTimestamp returns the highest timestamp that the node has logged since it started.
func (c *recordCollector) highestLoggedTimestamp() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.stamps.ceiling
}

// hasDroppedRecordsSince reports whether records may be missing after the log segment that ends at the given time.
func (c *recordCollector) hasDroppedRecordsSince(unixMillis int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.overflowedAt >= unixMillis
}

func (c *recordCollector) uploadTriggerBytes() int {
	return min(c.a.BufferBytes/3, maxUploadTriggerBytes)
}

// RecordEpochChange records in the current batch that the node has entered a new epoch.
func (a *Archiver) RecordEpochChange() {
	a.collector.mu.Lock()
	defer a.collector.mu.Unlock()
	a.collector.recordEpochChangeLocked()
}

func (c *recordCollector) recordEpochChangeLocked() {
	s := c.a.store
	b := c.mu.batch
	place := s.Place()
	if place == c.mu.place {
		return
	}
	if !c.mu.everStoredPartitions && len(b.markers) > 1 {
		// The node has stored no data yet, so the archive does not need its earlier epoch changes. Keep only the
		// first marker, which holds the batch's start time.
		b.markers = b.markers[:1]
		b.epochs = b.epochs[:1]
	}
	if c.mu.place == nil && (s.Self.Newcomer || s.Loading.PendingPartitions() != nil) {
		b.markers = append(b.markers, archive.EpochMarker{})
		b.epochs = append(b.epochs, nil)
	}
	c.mu.place = place
	c.mu.lastOwnershipChangeEpoch = archive.LastOwnershipChangeEpoch(place.Epoch)
	c.mu.everStoredPartitions = c.mu.everStoredPartitions || place.Held.Len() > 0
	// Make the next addRecord call run refreshClockReadingLocked, so that the epoch change is dated before any record
	// follows it.
	c.mu.readAt = time.Time{}
	if len(b.markers) >= maxEpochMarkers {
		c.endBatchLocked()
	}
	if b.acceptsEpochMarker(c.mu.lastOwnershipChangeEpoch) {
		// If the batch is full, date the epoch change at the batch's end. If not, b.through is 0, and
		// refreshClockReadingLocked fills in the time later.
		marker := archive.EpochMarker{Time: b.through, Epoch: place.Number, Placement: c.mu.lastOwnershipChangeEpoch}
		b.markers = append(b.markers, marker)
		b.epochs = append(b.epochs, place.Epoch)
	}
	if c.a.cluster.Ready() {
		c.refreshClockReadingLocked()
	}
	c.a.logUploader.wake.Set()
}

// acceptsEpochMarker reports whether the batch may record a new epoch. placement is the number of the latest epoch
// that changed any partition's owners.
//
// A full batch must not record a change of owners, because that would claim that the log has all writes from before
// the change. It still records other epochs, such as the admission of a member. The archive needs to see the last
// epoch before a move to be sure that it knows all owners. Without that epoch, it would need new base backups.
func (b *logBatch) acceptsEpochMarker(placement uint64) bool {
	if b.through == 0 {
		return true
	}
	return len(b.markers) < maxEpochMarkers && b.markers[len(b.markers)-1].Placement == placement
}

// endBatchLocked closes the current batch to new records. A batch spans at least a millisecond, so that the names
// of log segments are strictly ascending.
func (c *recordCollector) endBatchLocked() {
	b := c.mu.batch
	now := c.refreshClockReadingLocked()
	c.mu.time = max(now, b.markers[0].Time+1)
	b.through = cmp.Or(b.through, c.mu.time)
}

// swapBatch ends and returns the current batch, and starts a new batch that reuses the memory of next.
func (c *recordCollector) swapBatch(next *logBatch) *logBatch {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.recordEpochChangeLocked()
	b := c.mu.batch
	next.Reset()
	b.full = b.through != 0
	*next = logBatch{RecordBuffer: next.RecordBuffer, follows: !b.full, epochs: []*topology.Epoch{c.mu.place.Epoch}}
	c.endBatchLocked()
	next.markers = []archive.EpochMarker{{Time: c.mu.time, Epoch: c.mu.place.Number, Placement: c.mu.lastOwnershipChangeEpoch}}
	if b.full {
		next.gap = c.mu.stamps
		// Some records are stored without passing through the log. Extend the gap up to the clock's latest
		// timestamp, so that it includes them.
		next.gap.ceiling = max(next.gap.ceiling, c.a.store.Clock.Last())
		c.mu.stamps.resetLowerBounds()
	}
	c.mu.batch = next
	c.mu.unsent = true
	return b
}

// markBatchSent records that the last batch has been uploaded. An idle node also frees its buffer.
func (c *recordCollector) markBatchSent(idle bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.unsent = false
	c.mu.idle = idle
	if idle && c.mu.batch.MemoryBytes() == 0 {
		c.mu.batch.RecordBuffer = archive.RecordBuffer{}
	}
}

// hasUnarchivedChanges reports whether anything remains to be uploaded: a write, an epoch change, or the fact that
// the log has a gap.
func (c *recordCollector) hasUnarchivedChanges() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.unsent || c.mu.batch.hasUnarchivedChanges()
}

func (b *logBatch) hasUnarchivedChanges() bool {
	return b.MemoryBytes() > 0 || len(b.markers) > 1 || !b.follows
}

// isBatchNearUploadSize reports whether the current batch will soon be large enough to trigger an upload.
func (c *recordCollector) isBatchNearUploadSize() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.batch.MemoryBytes() >= c.uploadTriggerBytes()*3/8
}

func (c *recordCollector) hasEverStoredPartitions() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.everStoredPartitions
}

func (c *recordCollector) lastOwnershipChangeEpoch() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.lastOwnershipChangeEpoch
}

package store

import (
	"encoding/json"
	"math/bits"
	"slices"
	"strconv"
	"sync/atomic"

	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/lsm"
)

const (
	// keyLogFloors is the system key that tells a restarted node how old its unarchived records can be. It holds a
	// timestampBoundsOnDisk as JSON.
	keyLogFloors = "archive/floors"
	// keyOldTimestampMarker is the prefix of the system keys that record the arrival of writes with old timestamps, such as
	// delivered hints. The suffix gives the age. For example, "archive/late/10" means that an unarchived record's
	// timestamp may be up to 2^10 below the saved UnarchivedTimestampBound.
	keyOldTimestampMarker = "archive/late/"
	// maxLogFloors limits the number of bounds in UnarchivedTimestampBounds.saved. While the archived log has an
	// unfilled gap, each new log stream adds one. At the limit the second oldest is dropped, because the oldest
	// says how far back the gap reaches.
	maxLogFloors = 8
)

// An UnarchivedTimestampBound is a lower bound on the timestamps of the records that may be missing from the backup
// archive. After a crash, it lets the node upload only recent records instead of all its data.
//
// Stream and Through identify a position in the archived log. Every record written after that position has a
// timestamp above Stamp.
type UnarchivedTimestampBound struct {
	Stream  uint64
	Through int64
	Stamp   uint64
}

// UnarchivedTimestampBounds saves lower bounds on the timestamps of unarchived records, so that a node knows what to
// upload after a crash (rule: archive-gap). The tombstone GC horizons could serve as such bounds, but they stop
// advancing while an owner is down.
//
// Hinted handoff or repair may later write a record that is older than a saved bound. A system key is then added to
// the same WAL batch as a marker. The key's name tells LoadFromDisk how far to lower the bounds, as a power of two.
// The key's version tells it which bounds to lower: those at or below that timestamp.
type UnarchivedTimestampBounds struct {
	store *Store
	// threshold is a timestamp that never decreases, and is at least as high as every bound in saved. The upload
	// after a crash could overlook a new record at or below it, so such a record is stored with a marker (see
	// appendOldTimestampMarker).
	threshold atomic.Uint64

	saving run.Semaphore // guards saved
	saved  []UnarchivedTimestampBound
}

type timestampBoundsOnDisk struct {
	// Starts is how many times the node had been started when it saved the timestamp bounds. They are valid for one
	// restart only, because a process that did not load them may have stored older records without lowering them.
	Starts uint64
	Floors []UnarchivedTimestampBound
}

// LoadFromDisk returns the saved bounds, oldest first, or nil if they cannot be trusted. They tell a restarted node
// how old its unarchived records can be. Call it before the first write.
func (l *UnarchivedTimestampBounds) LoadFromDisk() []UnarchivedTimestampBound {
	s := l.store
	l.saving.Lock()
	defer l.saving.Unlock()
	var state timestampBoundsOnDisk
	err := json.Unmarshal(s.Keys.Get(keyLogFloors), &state)
	if err != nil || state.Starts+1 != s.Self.Starts || s.Damage.NeedsRecovery() {
		return nil
	}
	l.saved = state.Floors
	// Saved bounds are valid for one restart only, so save them again for the next. A failure is safe, and only
	// makes the node upload more after a crash.
	_ = l.writeLocked()

	floors := slices.Clone(l.saved)
	for i, saved := range l.saved {
		l.threshold.Store(max(l.threshold.Load(), saved.Stamp))
		for magnitude := range 65 {
			if s.Keys.latestRecordVersion(oldTimestampMarkerKey(magnitude)) < saved.Stamp {
				continue
			}
			floors[i].Stamp = 0
			if magnitude < bits.Len64(saved.Stamp) {
				floors[i].Stamp = saved.Stamp - 1<<magnitude
			}
		}
	}
	return floors
}

// TrackWritesUpToTimestamp makes the store leave a marker on disk whenever it writes a record with a timestamp up to
// stamp. The marker ensures that the upload after a crash includes that record. The call then waits until the
// archiver has seen all earlier writes. Call it before passing stamp to Save. It must not be called concurrently.
func (l *UnarchivedTimestampBounds) TrackWritesUpToTimestamp(stamp uint64) error {
	l.threshold.Store(max(l.threshold.Load(), stamp))
	return l.store.AwaitAllStartedWrites()
}

// Save durably records how old this node's unarchived records can be. It replaces any earlier bound for the same
// log stream.
//
// Call TrackWritesUpToTimestamp(bound.Stamp) first, and only then choose the log position bound.Through. An older
// record that is written after that position then leaves a marker, which makes LoadFromDisk lower the bound.
//
// Save does nothing if the node is missing data, or has lost any since the caller called Store.EpochAndLossCount.
// Recovery bypasses the WAL, so it could store a record older than the bound without anyone noticing.
func (l *UnarchivedTimestampBounds) Save(bound UnarchivedTimestampBound, epochAndLossesAtStart EpochAndLossCount) error {
	s := l.store
	l.saving.Lock()
	defer l.saving.Unlock()
	if s.Damage.NeedsRecovery() || s.EpochAndLossCount(epochAndLossesAtStart.Epoch) != epochAndLossesAtStart {
		return nil
	}
	pin := s.Pin.PinnedPosition()
	hasGap := pin != nil && pin.Stream != bound.Stream
	l.saved = slices.DeleteFunc(l.saved, func(f UnarchivedTimestampBound) bool { return !hasGap || f.Stream == bound.Stream })
	if len(l.saved) == maxLogFloors {
		l.saved = slices.Delete(l.saved, 1, 2)
	}
	l.saved = append(l.saved, bound)
	return l.writeLocked()
}

// deleteAll deletes every saved UnarchivedTimestampBound from memory and disk.
func (l *UnarchivedTimestampBounds) deleteAll() error {
	l.saving.Lock()
	defer l.saving.Unlock()
	l.saved = nil
	if l.store.Keys.Get(keyLogFloors) == nil {
		return nil
	}
	return l.store.Keys.Remove(keyLogFloors)
}

func (l *UnarchivedTimestampBounds) writeLocked() error {
	text, _ := json.Marshal(timestampBoundsOnDisk{l.store.Self.Starts, l.saved}) // Marshaling this struct cannot fail.
	return l.store.Keys.Set(BytesKeyUpdate(keyLogFloors, text))
}

// appendOldTimestampMarker appends a marker to batch if any record in the batch has a timestamp at or below threshold.
// After a crash, the node would assume that such old records are already archived. The marker notes their age, so
// that they are uploaded too. The caller must be registered in Store.barrier as a write in progress.
func appendOldTimestampMarker(batch []lsm.Record, threshold uint64) []lsm.Record {
	lowest := threshold + 1
	for i := range batch {
		lowest = min(lowest, batch[i].Max.Stamp)
	}
	if lowest > threshold {
		return batch
	}
	marker := flagKeyUpdate(oldTimestampMarkerKey(bits.Len64(threshold - lowest)))
	return append(batch, systemKeyRecord(marker, lsm.Value, threshold))
}

func oldTimestampMarkerKey(log2Age int) string { return keyOldTimestampMarker + strconv.Itoa(log2Age) }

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
	// savedUnarchivedBounds as JSON.
	keyLogFloors = "archive/floors"
	// keyLateWrite is the prefix of the system keys that record the arrival of writes with old timestamps, such as
	// delivered hints. The suffix gives the age: after a crash, "archive/late/10" makes the upload to the archive
	// begin 2^10 timestamp units earlier.
	keyLateWrite = "archive/late/"
	// maxLogFloors limits the length of UnarchivedTimestampBounds.saved, which has one entry per stream while the
	// archive has a gap. At the limit the second oldest entry is dropped, because the oldest says how far back the
	// gap reaches.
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
// Hinted handoff or repair may later write a record that is older than a saved bound. The same WAL batch then also
// writes a marker, from which LoadFromDisk learns how far to lower the bound. The marker is a system key. Its
// version is the value of the field threshold, and its name says how much older the record is, rounded up to a
// power of two.
type UnarchivedTimestampBounds struct {
	store *Store
	// threshold is the timestamp up to which an incoming record counts as late. After a crash, the node archives
	// only recent records, so a late record needs a marker on disk to be included. threshold never decreases, and
	// no saved bound exceeds it.
	threshold atomic.Uint64

	saving run.Semaphore // guards saved
	saved  []UnarchivedTimestampBound
}

type savedUnarchivedBounds struct {
	// Starts is the node's start count when this struct was saved. Only the very next start may trust the timestamp
	// bounds. A run in between may have stored older records without lowering the bounds.
	Starts uint64
	Floors []UnarchivedTimestampBound
}

// LoadFromDisk loads the lower bounds on the timestamps of the records that were still unarchived when the node stopped.
// It returns them oldest first, or nil if they cannot be trusted. Call it before the first write.
func (l *UnarchivedTimestampBounds) LoadFromDisk() []UnarchivedTimestampBound {
	s := l.store
	l.saving.Lock()
	defer l.saving.Unlock()
	var state savedUnarchivedBounds
	err := json.Unmarshal(s.Keys.Get(keyLogFloors), &state)
	if err != nil || state.Starts+1 != s.Self.Starts || s.Damage.NeedsRecovery() {
		return nil
	}
	l.saved = state.Floors
	// Save the loaded timestamp bounds under this run's start count, or the next start would ignore them. A failure
	// is safe, and only makes the node upload more after a crash.
	_ = l.writeLocked()

	floors := slices.Clone(l.saved)
	for i, saved := range l.saved {
		l.threshold.Store(max(l.threshold.Load(), saved.Stamp))
		for magnitude := range 65 {
			if s.Keys.version(lateWriteMarkerKey(magnitude)) < saved.Stamp {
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

// RaiseLateWriteThreshold makes every future write with a timestamp up to stamp leave a marker on disk, so that it
// is still archived after a crash. It then waits until the archiver has seen all earlier writes. Call it before
// passing stamp to Save. It must not be called concurrently.
func (l *UnarchivedTimestampBounds) RaiseLateWriteThreshold(stamp uint64) error {
	l.threshold.Store(max(l.threshold.Load(), stamp))
	return l.store.AwaitWriteObservers()
}

// Save durably records a lower bound on the timestamps of unarchived records, replacing any earlier bound for
// bound.Stream. The caller must call RaiseLateWriteThreshold(bound.Stamp) before it chooses the log position
// bound.Through. Each record below the bound is then either in the archived log or noted on disk.
//
// Save does nothing if the node is missing data, or has lost any since the caller called Store.EpochAndLossCount.
// Recovery bypasses the WAL, so it could store a record older than the bound without anyone noticing.
func (l *UnarchivedTimestampBounds) Save(bound UnarchivedTimestampBound, began EpochAndLossCount) error {
	s := l.store
	l.saving.Lock()
	defer l.saving.Unlock()
	if s.Damage.NeedsRecovery() || s.EpochAndLossCount(began.Epoch) != began {
		return nil
	}
	pin := s.Hold.PinnedPosition()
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
	text, _ := json.Marshal(savedUnarchivedBounds{l.store.Self.Starts, l.saved}) // Marshaling this struct cannot fail.
	return l.store.Keys.Set(BytesKeyUpdate(keyLogFloors, text))
}

// appendLateWriteMarker appends a marker to batch if any record in the batch has a timestamp at or below threshold.
// After a crash, the node normally uploads only newer records to the archive. The marker says how much further back
// that upload must begin. The caller must be registered in Store.barrier as a write in progress.
func appendLateWriteMarker(batch []lsm.Record, threshold uint64) []lsm.Record {
	lowest := threshold + 1
	for i := range batch {
		lowest = min(lowest, batch[i].Max.Stamp)
	}
	if lowest > threshold {
		return batch
	}
	marker := flagKeyUpdate(lateWriteMarkerKey(bits.Len64(threshold - lowest)))
	return append(batch, systemKeyRecord(marker, lsm.Value, threshold))
}

func lateWriteMarkerKey(log2Age int) string { return keyLateWrite + strconv.Itoa(log2Age) }

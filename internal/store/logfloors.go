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
	keyLogFloors = "archive/floors" // the savedTimestampBounds, as JSON
	// keyLateWrite is the prefix of the system keys that record how old a late write was, for example a delivered
	// hint. The key "archive/late/10" means that a write's timestamp was below UnarchivedTimestampBounds.threshold
	// by less than 2^10.
	keyLateWrite = "archive/late/"
	// maxLogFloors limits the length of UnarchivedTimestampBounds.saved. At the limit, the second oldest entry is dropped.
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
// writes a marker, from which LoadFromDisk learns how far to lower the bound. The marker is a system key whose version is
// the current threshold. Its name ends in the bit length of (threshold - the record's timestamp).
type UnarchivedTimestampBounds struct {
	store *Store
	// threshold is the timestamp up to which an incoming record counts as late. Late records are noted on disk, so
	// that the upload after a crash includes them. threshold never decreases, and is at least every Stamp in saved.
	threshold atomic.Uint64

	saving run.Semaphore // guards saved
	saved  []UnarchivedTimestampBound
}

type savedTimestampBounds struct {
	// Starts is the node's start count when Floors was saved. Only the very next start may use Floors, because a
	// process in between may have written old records without tracking them.
	Starts uint64
	Floors []UnarchivedTimestampBound
}

// LoadFromDisk loads the lower bounds on the timestamps of the records that were still unarchived when the node stopped.
// It returns them oldest first, or nil if they cannot be trusted. Call it before the first write.
func (l *UnarchivedTimestampBounds) LoadFromDisk() []UnarchivedTimestampBound {
	s := l.store
	l.saving.Lock()
	defer l.saving.Unlock()
	var state savedTimestampBounds
	err := json.Unmarshal(s.Keys.Get(keyLogFloors), &state)
	if err != nil || state.Starts+1 != s.Self.Starts || s.Damage.NeedsRecovery() {
		return nil
	}
	l.saved = state.Floors
	// Save the bounds again, because a starting node trusts only bounds that its immediately preceding run saved.
	// If this write fails, the next start ignores the bounds, which is safe.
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

// RaiseLateWriteThreshold prepares for saving stamp as a lower bound on the timestamps of unarchived records. From
// now on, any write at or below stamp is noted on disk as an exception. The call then waits until the archiver has
// seen all earlier writes. It must not be called concurrently.
func (l *UnarchivedTimestampBounds) RaiseLateWriteThreshold(stamp uint64) error {
	l.threshold.Store(max(l.threshold.Load(), stamp))
	return l.store.AwaitWriteObservers()
}

// Save durably records a lower bound on the timestamps of unarchived records, replacing any earlier bound for
// bound.Stream. The caller must first take these steps, in order:
//  1. Call RaiseLateWriteThreshold(bound.Stamp).
//  2. Choose the log position bound.Through.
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
	text, _ := json.Marshal(savedTimestampBounds{l.store.Self.Starts, l.saved}) // Marshaling this struct cannot fail.
	return l.store.Keys.Set(BytesKeyUpdate(keyLogFloors, text))
}

// appendLateWriteMarker appends a marker record to batch if any of its timestamps is at or below threshold. After a
// crash, the node uploads only recent records to the archive, and would miss such an old one. The marker says how
// much further back that upload must begin. The caller must have entered Store.barrier.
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

func lateWriteMarkerKey(magnitude int) string { return keyLateWrite + strconv.Itoa(magnitude) }

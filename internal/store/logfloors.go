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
	keyLogFloors = "archive/floors" // the saved floors, as JSON
	keyLateWrite = "archive/late/"  // with a number appended: the marker of late writes of that magnitude
	// maxLogFloors limits the saved floors. The oldest and the newest ones are kept.
	maxLogFloors = 8
)

// A LogFloor states that every record that the node logged after a point of its archived log has a timestamp above
// Stamp. If the log breaks off after that point, the node has to upload only such records.
type LogFloor struct {
	Stream  uint64
	Through int64
	Stamp   uint64
}

// LogFloors keeps a LogFloor for each recent log stream across crashes (rule: archive-gap). The GC horizons are
// floors too, but they do not advance while an owner is down.
//
// A floor is a recent timestamp, so a hint or a repair may bring a record below it. Such a late write carries a
// marker in the same WAL batch. The marker's version is the current threshold, and its key holds the bit length of
// the record's distance from that threshold. After a restart, the markers lower the floors that they contradict.
type LogFloors struct {
	store *Store
	// threshold is the timestamp up to which writes are late. It never decreases, and no saved floor exceeds it.
	threshold atomic.Uint64

	saving run.Semaphore // guards saved
	saved  []LogFloor
}

type savedLogFloors struct {
	// Starts identifies the run that saved the floors. Any other run may have logged late writes without markers.
	Starts uint64
	Floors []LogFloor
}

// Resume returns the floors that hold for the node's earlier runs, oldest first. Call it before the first write.
func (l *LogFloors) Resume() []LogFloor {
	s := l.store
	l.saving.Lock()
	defer l.saving.Unlock()
	var state savedLogFloors
	err := json.Unmarshal(s.Keys.Get(keyLogFloors), &state)
	if err != nil || state.Starts+1 != s.Self.Starts || s.Damage.NeedsRecovery() {
		return nil
	}
	l.saved = state.Floors
	// If the floors cannot be saved for this run, the next run ignores them.
	_ = l.writeLocked()

	floors := slices.Clone(l.saved)
	for i, saved := range l.saved {
		l.threshold.Store(max(l.threshold.Load(), saved.Stamp))
		for magnitude := range 65 {
			if s.Keys.version(lateWriteKey(magnitude)) < saved.Stamp {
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

// Raise makes later writes at or below stamp carry a marker, and waits until the observers have seen all earlier
// writes. Calls must not overlap.
func (l *LogFloors) Raise(stamp uint64) error {
	l.threshold.Store(max(l.threshold.Load(), stamp))
	return l.store.AwaitObservers()
}

// Save replaces the floor of a stream. Raise must have returned for the floor's timestamp before the floor's point in
// the log. Save does nothing if data is missing or was lost since began, because recovery bypasses the log.
func (l *LogFloors) Save(floor LogFloor, began Generation) error {
	s := l.store
	l.saving.Lock()
	defer l.saving.Unlock()
	if s.Damage.NeedsRecovery() || s.Generation(began.Epoch) != began {
		return nil
	}
	pin := s.Hold.PinnedPosition()
	hasGap := pin != nil && pin.Stream != floor.Stream
	l.saved = slices.DeleteFunc(l.saved, func(f LogFloor) bool { return !hasGap || f.Stream == floor.Stream })
	if len(l.saved) == maxLogFloors {
		l.saved = slices.Delete(l.saved, 1, 2)
	}
	l.saved = append(l.saved, floor)
	return l.writeLocked()
}

// forget durably removes all floors.
func (l *LogFloors) forget() error {
	l.saving.Lock()
	defer l.saving.Unlock()
	l.saved = nil
	if l.store.Keys.Get(keyLogFloors) == nil {
		return nil
	}
	return l.store.Keys.Remove(keyLogFloors)
}

func (l *LogFloors) writeLocked() error {
	text, _ := json.Marshal(savedLogFloors{l.store.Self.Starts, l.saved}) // Marshaling this struct cannot fail.
	return l.store.Keys.Set(BytesKeyUpdate(keyLogFloors, text))
}

// appendMarkerIfLate appends a marker to a batch that has a record at or below the threshold. The caller must have
// entered Store.barrier.
func appendMarkerIfLate(batch []lsm.Record, threshold uint64) []lsm.Record {
	lowest := threshold + 1
	for i := range batch {
		lowest = min(lowest, batch[i].Max.Stamp)
	}
	if lowest > threshold {
		return batch
	}
	marker := flagKeyUpdate(lateWriteKey(bits.Len64(threshold - lowest)))
	return append(batch, systemKeyRecord(marker, lsm.Value, threshold))
}

func lateWriteKey(magnitude int) string { return keyLateWrite + strconv.Itoa(magnitude) }

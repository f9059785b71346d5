package kvtest

import (
	"encoding/binary"
	"fmt"
	"hash/fnv"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
)

// A trace is a running hash of a simulation's events, in order of virtual time. Simultaneous events are sorted
// before they are hashed, because goroutines that wake together may run in any order.
type trace struct {
	// events counts the events so far. The watchdog reads it to detect progress.
	events atomic.Uint64
	// keep causes the events to be stored as text in mu.lines.
	keep bool
	mu   struct {
		sync.Mutex
		at      time.Duration
		instant []string
		hash    uint64
		lines   []string
	}
}

// add records an event at the current virtual time, at.
func (t *trace) add(at time.Duration, format string, args ...any) {
	event := fmt.Sprintf(format, args...)
	t.events.Add(1)
	t.mu.Lock()
	defer t.mu.Unlock()
	if at != t.mu.at {
		t.hashBufferedEventsLocked()
		t.mu.at = at
	}
	t.mu.instant = append(t.mu.instant, event)
}

// hashBufferedEventsLocked sorts the buffered events of one instant and adds them to the hash.
func (t *trace) hashBufferedEventsLocked() {
	slices.Sort(t.mu.instant)
	for _, e := range t.mu.instant {
		t.mu.hash = run.MixBits(t.mu.hash ^ hashString(uint64(t.mu.at), e))
		if t.keep {
			t.mu.lines = append(t.mu.lines, fmt.Sprint(t.mu.at, " ", e))
		}
	}
	t.mu.instant = t.mu.instant[:0]
}

func (t *trace) sum() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.hashBufferedEventsLocked()
	return t.mu.hash
}

// hashString hashes a seed and parts.
func hashString(seed uint64, parts ...string) uint64 {
	h := fnv.New64a()
	var b [8]byte
	binary.LittleEndian.PutUint64(b[:], seed)
	h.Write(b[:])
	for _, p := range parts {
		h.Write([]byte(p))
		h.Write([]byte{0})
	}
	return run.MixBits(h.Sum64())
}

// durationFromHash maps the hash h to a duration in [lo, hi).
func durationFromHash(h uint64, lo, hi time.Duration) time.Duration {
	return lo + time.Duration(h%uint64(hi-lo))
}

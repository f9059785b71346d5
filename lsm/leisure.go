package lsm

import (
	"sync"
	"time"
)

// Flushes and compactions take their pace from the time in which the last memtable filled.
// After a burst of writes that is short, although no more work is coming. So while readers are
// busy, the pace follows what is written now.
const (
	leisureWindow = 50 * time.Millisecond // over which rates are taken, at least
	busyReads     = 2000                  // a second
	maxLeisure    = time.Minute           // beyond every bound of a pace
)

// readers is what the background knows of them.
type readers struct {
	mu struct {
		sync.Mutex
		at      time.Duration // when the window began
		reads   int64         // until then
		logged  uint64        // likewise, bytes
		leisure time.Duration // in the window before
	}
	reads [readSlots]holders // since Open
}

// leisure is how long a memtable would take to fill at the present rate; 0 unless readers
// are busy.
func (t *Tree) leisure() time.Duration {
	r := &t.load.readers
	r.mu.Lock()
	defer r.mu.Unlock()
	window := t.elapsed() - r.mu.at
	if window < leisureWindow {
		return r.mu.leisure
	}
	reads, logged := int64(0), t.stats.logBytes.Load()
	for i := range r.reads {
		reads += r.reads[i].Load()
	}
	r.mu.leisure = 0
	if float64(reads-r.mu.reads) >= busyReads*window.Seconds() {
		filled := float64(max(logged-r.mu.logged, 1)) / float64(t.o.MemtableBytes)
		r.mu.leisure = time.Duration(min(float64(window)/filled, float64(maxLeisure)))
	}
	r.mu.at, r.mu.reads, r.mu.logged = r.mu.at+window, reads, logged
	return r.mu.leisure
}

// mergesAwaited reports whether a call of Compact, or a volume that is nearly full, waits for
// the compactions that run.
func (t *Tree) mergesAwaited() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.mu.merges) > 0 || t.space.tight.Load()
}

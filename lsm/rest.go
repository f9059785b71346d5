package lsm

import (
	"math"
	"sync/atomic"
	"time"
)

// A tree at rest tidies up what is not worth it under load, and gives memory and log segments back.
const (
	// restAfter is how long after the last flush or busy writer the tree is at rest;
	// restAfterOpen is how long after Open, for what the last process left.
	restAfter     = 5 * time.Second
	restAfterOpen = time.Second
	// Writers are busy from busyBytes a second on. They put the rest off for at most maxBusy for each
	// memtable, since only a tree at rest looks for garbage in memtables.
	busyBytes = 256 << 10
	maxBusy   = 30 * time.Second
)

// rest says whether writers have gone quiet.
type rest struct {
	timer *time.Timer
	now   atomic.Bool
	// These are owned by logLoop.
	noted     time.Duration // the last call of noteLogged
	busySince time.Duration // when writers of the active memtable were first busy; 0: never
}

// noteLogged puts the rest off if so many bytes since the last call mean that writers are busy.
func (t *Tree) noteLogged(bytes uint64) {
	now := t.elapsed()
	busy := float64(bytes) > busyBytes*(now-t.rest.noted).Seconds()
	t.rest.noted = now
	if !busy {
		return
	}
	if t.rest.busySince == 0 {
		t.rest.busySince = now
	}
	if now-t.rest.busySince < maxBusy {
		t.putOffRest()
	}
}

// beginRest is called by the timer.
func (t *Tree) beginRest() {
	t.rest.now.Store(true)
	t.memory.Keep(0)
	kick(t.compactKick)
}

// putOffRest ends the rest, if it has begun, and lets the next begin in restAfter.
func (t *Tree) putOffRest() {
	t.rest.now.Store(false)
	t.memory.Keep(math.MaxInt64)
	t.rest.timer.Reset(restAfter)
}

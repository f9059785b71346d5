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
	// Writers are busy if they log regulateBytes within busyWithin.
	busyWithin = time.Second
)

// rest says whether writers have gone quiet.
type rest struct {
	timer *time.Timer
	now   atomic.Bool
}

// beginRest is called by the timer.
func (t *Tree) beginRest() {
	t.rest.now.Store(true)
	t.memory.Keep(t.o.MemtableBytes)
	kick(t.compactKick)
}

// putOffRest ends the rest, if it has begun, and lets the next begin in restAfter.
func (t *Tree) putOffRest() {
	t.rest.now.Store(false)
	t.memory.Keep(math.MaxInt64)
	t.rest.timer.Reset(restAfter)
}

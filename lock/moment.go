package lock

import (
	"time"

	"example.com/kvstore/internal/base/run"
)

// wakeCheck is how often a holder looks whether its machine has slept. Timers stand still during sleep, so
// none tells it.
const wakeCheck = 250 * time.Millisecond

// wallClock reads the wall clock alone. Tests replace it to imitate sleep.
var wallClock = func() time.Time { return run.Now().Round(0) }

// A moment is a time by two clocks. The monotonic one stands still while the machine sleeps, on macOS and in
// Linux's suspend, and the wall clock can be set back. The lock's TTL runs on in both cases.
type moment struct{ monotonic, wall time.Time }

func now() moment { return moment{run.Now(), wallClock()} }

// age is the time since the moment, by the clock that has moved further.
func (m moment) age() time.Duration { return max(run.Since(m.monotonic), wallClock().Sub(m.wall)) }

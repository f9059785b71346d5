package lock

import (
	"time"

	"example.com/kvstore/internal/base/run"
)

// suspendCheckInterval is how often a holder looks whether its machine has slept. Timers stand still during sleep, so
// none tells it.
const suspendCheckInterval = 250 * time.Millisecond

// wallClock reads the wall clock alone. Tests replace it to imitate sleep.
var wallClock = func() time.Time { return run.Now().Round(0) }

// A clockReading is a time by two clocks. The monotonic one stands still while the machine sleeps, on macOS and in
// Linux's suspend, and the wall clock can be set back. The lock's TTL runs on in both cases.
type clockReading struct{ monotonic, wall time.Time }

func readClocks() clockReading { return clockReading{run.Now(), wallClock()} }

// age is the time since the moment, by the clock that has moved further.
func (r clockReading) age() time.Duration {
	return max(run.Since(r.monotonic), wallClock().Sub(r.wall))
}

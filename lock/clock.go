package lock

import "time"

// suspendCheckInterval is how often a lock's holder checks whether its machine was suspended. Timers stop during a
// suspension, so a timer alone would detect the lock's expiry too late.
const suspendCheckInterval = 250 * time.Millisecond

// wallClock returns the time without a monotonic reading. Tests replace it to simulate a suspended machine.
var wallClock = func() time.Time { return time.Now().Round(0) }

// A clockReading is an instant according to both the monotonic clock and the wall clock. Neither is enough to track
// a TTL: the monotonic clock stops while macOS or Linux is suspended, and the wall clock can be set back.
type clockReading struct{ monotonic, wall time.Time }

func readClocks() clockReading { return clockReading{time.Now(), wallClock()} }

// age returns the time since the reading, by the monotonic clock or the wall clock, whichever has advanced further.
func (r clockReading) age() time.Duration {
	return max(time.Since(r.monotonic), wallClock().Sub(r.wall))
}

package client

import (
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/wire"
)

// keptReadings is of how many readings the best counts. Several, so that one that was held up does
// no harm; few, so that the two clocks may drift or stand still.
const keptReadings = 4

// A nodeClock turns deadlines into readings of one node's clock. A reading is taken as made when
// it was received, so a deadline errs on the early side, by the time that the reading was under way.
type nodeClock struct {
	id    uint64
	ahead atomic.Int64 // of the client's clock, at least: the largest of mu.ahead

	mu struct {
		sync.Mutex
		ahead []time.Duration // by each of the last readings
	}
}

// note takes in a reading that was received no later than now.
func (c *nodeClock) note(reading time.Duration, now instant) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.mu.ahead) == keptReadings {
		c.mu.ahead = slices.Delete(c.mu.ahead, 0, 1)
	}
	c.mu.ahead = append(c.mu.ahead, reading-now)
	c.ahead.Store(int64(slices.Max(c.mu.ahead)))
}

func (c *nodeClock) deadline(t time.Time) wire.Deadline {
	at := min(t.Sub(origin), math.MaxInt64/2) // so that the sum does not overflow
	return wire.Deadline{Clock: c.id, At: max(at+time.Duration(c.ahead.Load()), 0)}
}

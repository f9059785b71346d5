package lock

import (
	"sync/atomic"
	"time"
)

// WallAhead is added to the wall clock. Increasing it simulates a suspended machine.
var WallAhead atomic.Int64

func init() {
	read := wallClock
	wallClock = func() time.Time { return read().Add(time.Duration(WallAhead.Load())) }
}

package lsm

import "time"

// A courtesy lets other threads and processes run before the log takes a group. Where they share
// cores with it they are often about to add to the group, which then needs a quarter fewer syncs.
// On an idle core it costs one system call.
//
// A process that only computes would keep the core for its whole time slice. So yields that take
// long on average are left out for a while.
type courtesy struct {
	mean  time.Duration // of the last yields
	until time.Duration // no yields before
}

const (
	longYield   = 1200 * time.Microsecond
	yieldWeight = 16 // of the mean against one yield
	yieldRest   = time.Second
)

// offer calls yield unless that has lately cost too much.
func (c *courtesy) offer(now func() time.Duration, yield func()) {
	began := now()
	if began < c.until {
		return
	}
	yield()
	if c.mean += (min(now()-began, 4*longYield) - c.mean) / yieldWeight; c.mean > longYield {
		c.mean, c.until = 0, began+yieldRest
	}
}

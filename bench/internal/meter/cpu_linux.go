package meter

import (
	"time"

	"golang.org/x/sys/unix"
)

// CPU returns the user plus system time. It reads the process's CPU clock, which has nanosecond resolution, whereas
// /proc/PID/stat has only 10 ms.
func (p Process) CPU() time.Duration {
	const scheduled = 2
	var spent unix.Timespec
	_ = unix.ClockGettime(int32(^p<<3|scheduled), &spent)
	return time.Duration(spent.Nano())
}

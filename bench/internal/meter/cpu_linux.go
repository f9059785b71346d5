package meter

import (
	"time"

	"golang.org/x/sys/unix"
)

// CPU gives the user and system time. It asks the clock of the process, which counts nanoseconds
// where the file stat has hundredths of a second.
func (p Process) CPU() time.Duration {
	const scheduled = 2
	var spent unix.Timespec
	_ = unix.ClockGettime(int32(^p<<3|scheduled), &spent)
	return time.Duration(spent.Nano())
}

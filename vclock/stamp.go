package vclock

import "time"

const (
	counterBits = 16
	maxMillis   = 1<<(64-counterBits) - 1
)

// NewStamp returns the first timestamp in t's millisecond. Times before 1970 or after the year 10889 are clamped to
// that range.
func NewStamp(t time.Time) uint64 {
	return uint64(min(max(t.UnixMilli(), 0), maxMillis)) << counterBits
}

// StampTime returns the time in a stamp, to the millisecond.
func StampTime(stamp uint64) time.Time {
	return time.UnixMilli(int64(stamp >> counterBits))
}

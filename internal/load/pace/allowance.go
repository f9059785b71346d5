package pace

import (
	"sync/atomic"
	"time"
)

const (
	// maxBackoffLevel is the highest backoff level, which multiplies the timeout by 64. With a base timeout of 10 s, that
	// is enough to send the largest record at 100 kbit/s.
	maxBackoffLevel BackoffLevel = 6
	// A request is fast if it finishes within 1/fastRequestDivisor of its timeout. A fast request lowers the
	// backoff level, which doubles the request size and halves the timeout. At the same speed, the next request
	// still finishes within half of its timeout.
	fastRequestDivisor = 8
)

// A SlowLinkBackoff adapts the size and timeout of a transfer's requests to a slow link. After a timeout, a request is
// retried with half the size and twice the timeout. Fast requests reverse these changes.
//
// Both changes are needed. Concurrent messages share the link, so all may time out although each would succeed
// alone. A single large record cannot be split, and can only be given more time.
//
// The zero value uses the normal size and timeout. A SlowLinkBackoff is safe for concurrent use.
type SlowLinkBackoff struct{ level atomic.Int32 }

// A BackoffLevel is the number of times that a request's size is halved and its timeout doubled.
type BackoffLevel int32

// CurrentLevel returns the backoff level for a new request.
func (a *SlowLinkBackoff) CurrentLevel() (backoffLevel BackoffLevel) {
	return BackoffLevel(a.level.Load())
}

// LevelForRetry returns the backoff level for retrying a request that timed out at the given level. The result is at least
// one level higher, up to maxBackoffLevel, even if other requests have lowered the shared level meanwhile.
func (a *SlowLinkBackoff) LevelForRetry(timedOutLevel BackoffLevel) (retryLevel BackoffLevel) {
	return max(min(timedOutLevel+1, maxBackoffLevel), a.CurrentLevel())
}

// RecordTimeout increases the backoff after a request has timed out. backoffLevel is the level at which the request
// was sent. Several timeouts at one level have the same effect as one.
func (a *SlowLinkBackoff) RecordTimeout(backoffLevel BackoffLevel) {
	for {
		present := a.CurrentLevel()
		raised := a.level.CompareAndSwap(int32(present), int32(max(present, min(backoffLevel+1, maxBackoffLevel))))
		if raised {
			return
		}
	}
}

// RecordReply records that a request at level s made progress, and lowers the backoff level if the request was fast.
// baseTimeout is the timeout at level 0.
func (a *SlowLinkBackoff) RecordReply(s BackoffLevel, took, baseTimeout time.Duration) {
	if s > 0 && took <= s.ScaleTimeout(baseTimeout)/fastRequestDivisor {
		a.level.CompareAndSwap(int32(s), int32(s-1))
	}
}

// IsMax reports whether s is the highest backoff level.
func (s BackoffLevel) IsMax() bool { return s == maxBackoffLevel }

// ScaleTimeout returns the timeout at level s, given the timeout at level 0.
func (s BackoffLevel) ScaleTimeout(baseTimeout time.Duration) (scaledTimeout time.Duration) {
	return baseTimeout << s
}

// ScaleWindowAndSize returns the number of messages in flight and the message size at level s. Each level halves the window
// until one message remains. Further levels halve the message size, down to minSize.
func (s BackoffLevel) ScaleWindowAndSize(window, size, minSize int) (scaledWindow, scaledSize int) {
	for range s {
		if window > 1 {
			window /= 2
		} else {
			size = max(size/2, min(size, minSize))
		}
	}
	return window, size
}

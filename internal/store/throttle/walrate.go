package throttle

import (
	"time"
)

const (
	// throttleWindow is the interval at which request latency is evaluated.
	throttleWindow = 100 * time.Millisecond
	// throttleIdleWindows is the number of throttleWindow intervals without client requests after which background
	// work returns to its full rate.
	throttleIdleWindows = 20
	// Background work slows to half its rate whenever the mean client latency exceeds highLatencyFactor times the
	// normal latency, plus highLatencyMargin.
	highLatencyFactor = 2
	highLatencyMargin = time.Millisecond
	// rateIncreaseDivisor limits how fast background work speeds up once client latency is normal. One adjustment
	// adds at most 1/rateIncreaseDivisor of the full rate.
	rateIncreaseDivisor = 16
	// Background work never slows to less than 1/throttleMaxSlowdown of its full rate.
	throttleMaxSlowdown = 256
	// clientRateDivisor keeps clients from starving background work, which may always write at the clients' recent
	// rate divided by this number.
	clientRateDivisor = 8
	// baselineRiseDivisor limits how fast the throttle accepts a higher latency as normal. The baseline latency
	// grows by at most 1/baselineRiseDivisor per adjustment, and catches up with a permanently slower disk within a
	// minute.
	baselineRiseDivisor = 256
	// initialBaselineLatency is the baseline latency until one has been measured.
	initialBaselineLatency = 2 * time.Millisecond
)

// A walRateLimiter chooses a rate that slows background work down when client requests suffer. It halves its rate
// while requests are slow or stalled. Afterwards the rate recovers as in TCP, first by doubling and then in fixed
// steps.
//
// A walRateLimiter reads no clock, and events with the same time may arrive in any order. It is not safe for concurrent
// use.
type walRateLimiter struct {
	rate    int64 // in bytes per second
	maxRate int64
	// latency is the most recent mean latency of client requests. If requests are stalled, it is how long they have
	// made no progress.
	latency time.Duration
	// baseline is the mean request latency without interference from background work.
	baseline time.Duration
	// inFlight counts the running client requests.
	inFlight int
	// lastProgressAt is the time from which a stall is measured. It is reset when a request succeeds, and when a
	// request ends an idle period.
	lastProgressAt time.Time
	window         struct {
		// index is the window's number, counted from the Unix epoch. It is 0 before the first window.
		index int64
		sum   time.Duration
		n     int
		bytes int64
		// idle counts the consecutive windows without requests before this window.
		idle int64
	}
}

// newWALRateLimiter returns a throttle that starts at its full rate. The rate must be at least 256 bytes per second.
func newWALRateLimiter(rate int64) walRateLimiter {
	return walRateLimiter{rate: rate, maxRate: rate, baseline: initialBaselineLatency}
}

// Observe reports client requests in bulk.
//
// The arguments served and totalLatency describe the requests that succeeded since the last call. inFlight is the
// number still running, and lastProgressAt is the time from which a stall is measured.
func (t *walRateLimiter) Observe(served int, totalLatency time.Duration, inFlight int, lastProgressAt time.Time) {
	t.window.n += served
	t.window.sum += totalLatency
	t.inFlight = inFlight
	t.lastProgressAt = lastProgressAt
}

// Wrote records the number of bytes that clients have written. Background work is always allowed an eighth of the
// clients' write rate, so that sustained load cannot starve it.
func (t *walRateLimiter) Wrote(clientBytes int64) { t.window.bytes += clientBytes }

// Rate returns the current limit for background work, in bytes per second.
func (t *walRateLimiter) Rate(now time.Time) (bytesPerSecond int64) {
	t.adjustRate(now)
	return t.rate
}

// Busy reports whether there were client requests in about the last two seconds.
func (t *walRateLimiter) Busy(now time.Time) (hasRecentRequests bool) {
	t.adjustRate(now)
	return t.window.n > 0 || (t.window.idle < throttleIdleWindows && t.window.index != 0)
}

// Delay returns the recent mean latency or, if requests are stalled, the time since a request last completed. It
// returns zero if there were no requests in the last few seconds.
func (t *walRateLimiter) Delay(now time.Time) (recentLatency time.Duration) {
	t.adjustRate(now)
	return t.latency
}

// adjustRate recomputes the rate of background work from the latency of client requests, once per throttleWindow.
func (t *walRateLimiter) adjustRate(now time.Time) {
	w := &t.window
	index := now.UnixNano() / int64(throttleWindow)
	if back := w.index - index; back >= 0 && back < throttleIdleWindows {
		return
	}
	rate := t.rate
	// Count the measurement windows since the last adjustment. If the clock was set back, assume that one has
	// passed.
	windows := max(index-w.index, 1)
	slow := w.n > 0 && t.evaluateWindowLatency()
	if w.n > 0 {
		w.idle = windows - 1
	} else {
		w.idle += windows
	}
	switch stalled := now.Sub(t.lastProgressAt); {
	case t.inFlight > 0 && t.isHighLatency(stalled):
		rate >>= min(windows, throttleIdleWindows)
		t.latency = max(t.latency, stalled)
		w.idle = 0
	case slow:
		rate /= 2
	case w.n > 0:
		rate += min(rate, t.maxRate/rateIncreaseDivisor)
	}
	if w.idle >= throttleIdleWindows {
		rate = t.maxRate
		t.latency = 0
	}
	share := w.bytes * int64(time.Second/throttleWindow) / windows / clientRateDivisor
	t.rate = min(max(rate, share, t.maxRate/throttleMaxSlowdown), t.maxRate)
	w.index = index
	w.sum = 0
	w.n = 0
	w.bytes = 0
}

// evaluateWindowLatency reports whether the window's mean request latency was high, and updates the baseline
// latency. The window must contain a request.
func (t *walRateLimiter) evaluateWindowLatency() (isHigh bool) {
	mean := t.window.sum / time.Duration(t.window.n)
	t.latency = mean
	slow := t.isHighLatency(mean)
	// The baseline falls at once, but rises only slowly.
	t.baseline = min(mean, t.baseline+max(t.baseline/baselineRiseDivisor, 1))
	return slow
}

// isHighLatency reports whether a client request latency is so far above the normal (baseline) latency that
// background work should slow down.
func (t *walRateLimiter) isHighLatency(latency time.Duration) bool {
	return latency > highLatencyFactor*t.baseline+highLatencyMargin
}

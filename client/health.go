package client

import (
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
)

const (
	// maxFailures in a row open a node's breaker.
	maxFailures = 3
	// trialInterval is how often a node gets a call although it is slow or its breaker is open.
	trialInterval = 500 * time.Millisecond
	// latencyWindow is how far back the mean latency looks.
	latencyWindow = 250 * time.Millisecond
	// What takes slowFactor times as long as it might, and slowSlack more, is slow.
	slowFactor, slowSlack = 3, 10 * time.Millisecond

	// So many calls earn one retry, or one hedge: 10 % and 5 %.
	callsPerRetry, callsPerHedge = 10, 20
	// A new client has initialRetries in advance. None saves more than maxSavedRequests of either.
	initialRetries, maxSavedRequests = 10, 256
)

// An instant is a reading of a monotonic clock that fits into an atomic.
type instant = time.Duration

var clockOrigin = run.Now()

func monotonicNow() instant { return run.Since(clockOrigin) }

// nodeHealth is what a client has seen of a node. Of concurrent changes one may be lost.
//
//	closed --maxFailures--> open --trialInterval--> one call --success--> closed
type nodeHealth struct {
	failures atomic.Int32 // in a row
	silent   atomic.Bool  // it has left a call unanswered for long, and said nothing since
	latency  atomic.Int64 // of gets: a mean in which each weighs as much as the time since the last

	lastReplyAt, lastMeasuredAt, lastSentAt atomic.Int64 // the last instant of each

	rank   uint64       // the lowest is the first to get a bundle
	writes atomic.Int32 // under way, of those that any owner may coordinate
}

func (h *nodeHealth) isBreakerOpen() bool        { return h.failures.Load() >= maxFailures }
func (h *nodeHealth) meanLatency() time.Duration { return time.Duration(h.latency.Load()) }

func (h *nodeHealth) isMuchSlowerThan(d time.Duration) bool {
	return h.meanLatency() > slowThreshold(d)
}

func slowThreshold(usual time.Duration) time.Duration { return slowFactor*usual + slowSlack }

func (h *nodeHealth) isTrialDue(now instant) bool {
	return now-instant(h.lastSentAt.Load()) > trialInterval
}

// noteReply notes that the node has answered something.
func (h *nodeHealth) noteReply(now instant) {
	h.lastReplyAt.Store(int64(now))
	if h.silent.Load() {
		h.silent.Store(false)
	}
}

// noteResult takes in the result of a call.
func (h *nodeHealth) noteResult(err error) {
	if isTransient(err) {
		h.failures.Store(min(h.failures.Load()+1, maxFailures))
	} else if h.failures.Load() != 0 {
		h.failures.Store(0)
	}
}

// noteLatency takes in how long a get took, or has gone unanswered.
func (h *nodeHealth) noteLatency(now instant, took time.Duration) {
	since := float64(max(int64(now)-h.lastMeasuredAt.Swap(int64(now)), 0))
	mean := h.meanLatency()
	if mean != 0 {
		took = mean + time.Duration(float64(took-mean)*since/(since+float64(latencyWindow)))
	}
	h.latency.Store(int64(took))
}

// A retryBudget allows extra requests in proportion to the calls, so that a cluster in trouble does
// not get a multiple of its load.
type retryBudget struct {
	price int64
	calls atomic.Int64 // that have not been spent
}

func (b *retryBudget) init(price, initial int64) {
	b.price = price
	b.calls.Store(price * initial)
}

func (b *retryBudget) creditCall() {
	if b.calls.Load() < maxSavedRequests*b.price {
		b.calls.Add(1)
	}
}

func (b *retryBudget) trySpend() bool {
	for n := b.calls.Load(); n >= b.price; n = b.calls.Load() {
		if b.calls.CompareAndSwap(n, n-b.price) {
			return true
		}
	}
	return false
}

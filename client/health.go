package client

import (
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/run"
)

const (
	// maxFailures in a row open a node's breaker.
	maxFailures = 3
	// trialEvery is how often a node gets a call although it is slow or its breaker is open.
	trialEvery = 500 * time.Millisecond
	// latencyWindow is how far back the mean latency looks.
	latencyWindow = 250 * time.Millisecond
	// What takes slowFactor times as long as it might, and slowSlack more, is slow.
	slowFactor, slowSlack = 3, 10 * time.Millisecond

	// So many calls earn one retry, or one hedge: 10 % and 5 %.
	retryEvery, hedgeEvery = 10, 20
	// A new client has firstRetries in advance. None saves more than maxSaved of either.
	firstRetries, maxSaved = 10, 256
)

// An instant is a reading of a monotonic clock that fits into an atomic.
type instant = time.Duration

var origin = run.Now()

func clock() instant { return run.Since(origin) }

// health is what a client has seen of a node. Of concurrent changes one may be lost.
//
//	closed --maxFailures--> open --trialEvery--> one call --success--> closed
type health struct {
	failures atomic.Int32 // in a row
	silent   atomic.Bool  // it has left a call unanswered for long, and said nothing since
	latency  atomic.Int64 // of gets: a mean in which each weighs as much as the time since the last

	heard, measured, tried atomic.Int64 // the last instant of each

	rank   uint64       // the lowest is the first to get a bundle
	writes atomic.Int32 // under way, of those that any owner may coordinate
}

func (h *health) open() bool          { return h.failures.Load() >= maxFailures }
func (h *health) mean() time.Duration { return time.Duration(h.latency.Load()) }

func (h *health) slowerThan(d time.Duration) bool { return h.mean() > slowAfter(d) }

func slowAfter(usual time.Duration) time.Duration { return slowFactor*usual + slowSlack }

func (h *health) trialDue(now instant) bool { return now-instant(h.tried.Load()) > trialEvery }

// hear notes that the node has answered something.
func (h *health) hear(now instant) {
	h.heard.Store(int64(now))
	if h.silent.Load() {
		h.silent.Store(false)
	}
}

// judge takes in the result of a call.
func (h *health) judge(err error) {
	if passing(err) {
		h.failures.Store(min(h.failures.Load()+1, maxFailures))
	} else if h.failures.Load() != 0 {
		h.failures.Store(0)
	}
}

// measure takes in how long a get took, or has gone unanswered.
func (h *health) measure(now instant, took time.Duration) {
	since := float64(max(int64(now)-h.measured.Swap(int64(now)), 0))
	mean := h.mean()
	if mean != 0 {
		took = mean + time.Duration(float64(took-mean)*since/(since+float64(latencyWindow)))
	}
	h.latency.Store(int64(took))
}

// A budget allows extra requests in proportion to the calls, so that a cluster in trouble does
// not get a multiple of its load.
type budget struct {
	price int64
	calls atomic.Int64 // that have not been spent
}

func (b *budget) init(price, advance int64) {
	b.price = price
	b.calls.Store(price * advance)
}

func (b *budget) earn() {
	if b.calls.Load() < maxSaved*b.price {
		b.calls.Add(1)
	}
}

func (b *budget) spend() bool {
	for n := b.calls.Load(); n >= b.price; n = b.calls.Load() {
		if b.calls.CompareAndSwap(n, n-b.price) {
			return true
		}
	}
	return false
}

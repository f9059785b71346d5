package move

import (
	"maps"
	"sync"
	"time"

	"example.com/kvstore/replica"
)

const (
	// basePageBytes is the size of a page until its sources have allowed more, and the link has proved fast.
	basePageBytes = 768 << 10
	// baseWindowBytes is the window for a source that has not stated its own. It fits into the smallest send queue.
	baseWindowBytes = 12 << 20
	// largestPageBytes leaves room in a frame, whose size all nodes share.
	largestPageBytes = 12 << 20
	// maxPageRecords limits the records outside a page's blocks, because a small record is much larger once decoded.
	maxPageRecords = basePageBytes / bytesPerScannedRecord
	// maxLinkTime is how long a large page may occupy the link, since callers' messages may wait behind it. A base
	// page takes that long at 1 Gbit/s.
	maxLinkTime = 6 * time.Millisecond
	// receiverTimeout is how long a node counts as a receiver after its last request.
	receiverTimeout = 10 * time.Second
)

// baseLimits apply to a source that has not stated any.
var baseLimits = replica.StreamLimits{PageBytes: basePageBytes, WindowBytes: baseWindowBytes}

// limitsForMemory returns the limits of a node that serves the given number of receivers, or receives itself. Large
// windows share three quarters of the sixteenth of memoryBytes that the engine leaves to the network.
//
// With one receiver, pages have 768 KiB up to a budget of 64 MiB, 3 MiB at 256 MiB, and 12 MiB from 1 GiB on. The
// window has 4 MiB at a budget of 16 MiB, 12 MiB from 64 to 256 MiB, and 48 MiB from 1 GiB on.
func limitsForMemory(memoryBytes int64, receivers int) replica.StreamLimits {
	shared := uint64(memoryBytes) / 64 * 3 / uint64(receivers)
	page := min(max(shared/minPagesInFlight, basePageBytes), largestPageBytes)
	window := min(uint64(memoryBytes)/4, baseWindowBytes)
	return replica.StreamLimits{PageBytes: page, WindowBytes: max(window, minPagesInFlight*page)}
}

// A receiverSet tracks the nodes that currently ask this node for pages.
type receiverSet struct {
	mu struct {
		sync.Mutex
		lastRequest map[string]time.Time
	}
}

// add records a request from addr, and returns the number of receivers.
func (s *receiverSet) add(now time.Time, addr string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.lastRequest == nil {
		s.mu.lastRequest = map[string]time.Time{}
	}
	s.mu.lastRequest[addr] = now
	maps.DeleteFunc(s.mu.lastRequest, func(_ string, at time.Time) bool { return now.Sub(at) > receiverTimeout })
	return len(s.mu.lastRequest)
}

// A sourceGauge estimates how large a page one source can deliver without delaying callers or timing out.
type sourceGauge struct {
	limits replica.StreamLimits
	// linkBytes is the most that the link has recently carried within maxLinkTime. Distance and waiting only lower a
	// sample, so the highest one is the best.
	linkBytes float64
	// pageBytes is the largest page to ask for.
	pageBytes uint64
	// isSending is set if the last reply was not short.
	isSending bool
}

// A replySample describes one reply to a request for a page.
type replySample struct {
	sourceUID      uint64
	limits         replica.StreamLimits // zero if the source stated none
	bytes, records int
	// took is the time from the request to the reply, of which the source spent served.
	took, served time.Duration
}

// add updates the estimate. timeout is the normal timeout of a request.
func (g *sourceGauge) add(s replySample, timeout time.Duration) {
	const kept = 0.99
	g.limits = s.limits
	if s.limits.PageBytes == 0 {
		g.limits = baseLimits
	}
	g.isSending = s.bytes >= smallPageBytes
	if !g.isSending {
		// So short a reply says nothing about bandwidth.
		return
	}
	onLink := max(s.took-s.served, time.Microsecond)
	g.linkBytes = max(kept*g.linkBytes, float64(s.bytes)*float64(maxLinkTime)/float64(onLink))
	size := 2 * max(g.pageBytes, basePageBytes)
	if s.took > timeout/8 {
		size = g.pageBytes / 2
	}
	if s.records > 0 {
		size = min(size, uint64(s.bytes)*maxPageRecords/uint64(s.records))
	}
	g.pageBytes = min(size, uint64(g.linkBytes), g.limits.PageBytes)
}

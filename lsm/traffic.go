package lsm

import (
	"sync"
	"time"
)

const (
	// rateWindow is the minimum interval over which current rates are measured.
	rateWindow = 50 * time.Millisecond
	// callWindow is the minimum interval for sustained rates. It spans the stalls that long transfers cause.
	callWindow = 500 * time.Millisecond

	// busyReads is the number of reads per second at which readers count as busy.
	busyReads = 200
	// maxProjectedFillTime caps the estimate of how long a memtable takes to fill. At this value, background work
	// already runs at its slowest pace.
	maxProjectedFillTime = time.Minute
	// minCallsPerSecond is the rate of reads and commits from which callers count as active.
	minCallsPerSecond = 20
	// maxLogBytesPerSecond is the write rate above which background work needs the throughput of long transfers.
	maxLogBytesPerSecond = 8 << 20
)

// traffic is what callers did in a span of time.
type traffic struct {
	span                     time.Duration
	reads, commits, logBytes uint64
}

// isLight reports whether callers were active, but wrote little.
func (c traffic) isLight() bool {
	isActive := c.span > 0 && float64(c.reads+c.commits) >= minCallsPerSecond*c.span.Seconds()
	return isActive && float64(c.logBytes) <= maxLogBytesPerSecond*c.span.Seconds()
}

// fillTimeBesideReaders returns how long this traffic takes to fill a memtable, or 0 if readers were not busy.
func (c traffic) fillTimeBesideReaders(memtableBytes int64) time.Duration {
	if float64(c.reads) < busyReads*c.span.Seconds() {
		return 0
	}
	filled := float64(max(c.logBytes, 1)) / float64(memtableBytes)
	return time.Duration(min(float64(c.span)/filled, float64(maxProjectedFillTime)))
}

// A trafficWindow holds the traffic of the last complete interval, and the totals at its end.
type trafficWindow struct{ last, total traffic }

// advance completes an interval if it has lasted for minSpan. total is the traffic since Open.
func (w *trafficWindow) advance(total traffic, minSpan time.Duration) {
	if span := total.span - w.total.span; span >= minSpan {
		w.last = traffic{span, total.reads - w.total.reads, total.commits - w.total.commits, total.logBytes - w.total.logBytes}
		w.total = total
	}
}

// A trafficMeter measures the rates of reads and writes, so that background work can make way for callers.
type trafficMeter struct {
	mu struct {
		sync.Mutex
		current, sustained trafficWindow
	}
	reads [readSlots]paddedCounter // reads since Open, sharded to avoid contention
}

// measureTraffic returns the traffic of the last rateWindow and of the last callWindow.
func (p *pacer) measureTraffic() (current, sustained traffic) {
	m := &p.traffic
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := p.timeSinceOpen(); now-m.mu.current.total.span >= rateWindow {
		total := traffic{span: now, commits: p.stats.groups.Load(), logBytes: p.stats.logBytes.Load()}
		for i := range m.reads {
			total.reads += uint64(m.reads[i].Load())
		}
		m.mu.current.advance(total, rateWindow)
		m.mu.sustained.advance(total, callWindow)
	}
	return m.mu.current.last, m.mu.sustained.last
}

package activity

import (
	"sync"
	"time"

	"example.com/kvstore/ring"
)

const (
	// maxPausedScans and maxScanPause limit how many scans a node remembers between their requests, and for how long.
	// The rest of a forgotten scan is timed as a new one.
	maxPausedScans = 128
	maxScanPause   = 10 * time.Minute
)

// A ScanTotal adds up the pages of one scan.
type ScanTotal struct {
	// Took excludes the time that the caller spends between pages.
	Took time.Duration
	// Causes names what the latest delayed page waited for.
	Causes []string
	Logged LoggedCall
}

// PausedScans joins the requests of a scan that is resumed from a cursor. Requests carry no scan ID, so a request
// continues a scan of the same prefix if it starts within the tokens that the scan's last request has read. The zero
// value is ready to use.
type PausedScans struct {
	mu struct {
		sync.Mutex
		added uint64
		scans [maxPausedScans]pausedScan
	}
}

type pausedScan struct {
	prefixHash, from, to uint64
	at                   time.Time
	total                ScanTotal
}

// Pause remembers an unfinished scan whose last request has read the given range of tokens.
func (p *PausedScans) Pause(prefix string, from, to uint64, total ScanTotal) {
	scan := pausedScan{ring.Token(prefix), from, to, time.Now(), total}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.added++
	p.mu.scans[p.mu.added%maxPausedScans] = scan
}

// Resume removes and returns the newest paused scan that a request from the given token continues. A request
// that starts where the last one did is a new scan, because otherwise polling one page would add up to a slow call.
func (p *PausedScans) Resume(prefix string, from uint64) (total ScanTotal, ok bool) {
	hash := ring.Token(prefix)
	p.mu.Lock()
	defer p.mu.Unlock()
	for age := range min(p.mu.added, maxPausedScans) {
		s := &p.mu.scans[(p.mu.added-age)%maxPausedScans]
		if s.prefixHash == hash && s.from < from && from <= s.to && time.Since(s.at) <= maxScanPause {
			total = s.total
			*s = pausedScan{}
			return total, true
		}
	}
	return ScanTotal{}, false
}

package transport

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// opPing is the operation code of a ping. Any answer will do, so the peer's handler may simply refuse it.
	opPing = 0
	// pingTimeout is how long to wait for the answer to a ping.
	pingTimeout = 2 * time.Second
	// roundTripSamples is the number of recent samples from which the round-trip time is estimated. It is large
	// enough to ignore an outlier, and small enough to notice a lasting increase soon.
	roundTripSamples = 4
)

// roundTripStats holds the most recent round-trip times to a peer.
type roundTripStats struct {
	shortest, median atomic.Int64
	// expiredPings counts the pings that have just timed out. They are subtracted from the number of expired calls,
	// so that pings alone cannot get the connection closed as unresponsive.
	expiredPings atomic.Int32
	mu           struct {
		sync.Mutex
		last  [roundTripSamples]time.Duration // ring buffer of samples
		count uint64
		// answered is when NoteAnswer last recorded a sample.
		answered time.Time
	}
}

// RoundTrip returns the shortest recent round-trip time to the peer, or 0 if none has been measured.
func (p *Peer) RoundTrip() time.Duration { return time.Duration(p.trips.shortest.Load()) }

// UsualRoundTrip returns the median of the recent round-trip times, or 0 until there are enough samples. Unlike
// RoundTrip, which is their minimum, it includes the usual jitter.
func (p *Peer) UsualRoundTrip() time.Duration { return time.Duration(p.trips.median.Load()) }

// NoteAnswer records the round-trip time of a call that was sent at the given time and has just been answered. Use
// it only for calls that the peer answers immediately.
//
// It ignores a call that was sent before the last recorded call was answered. A pause on either node delays all
// concurrent calls, and should inflate only one sample.
func (p *Peer) NoteAnswer(requestSentAt time.Time) {
	t := &p.trips
	answered := time.Now()
	t.mu.Lock()
	overlaps := requestSentAt.Before(t.mu.answered)
	if !overlaps {
		t.mu.answered = answered
	}
	t.mu.Unlock()
	if !overlaps {
		p.NoteRoundTrip(answered.Sub(requestSentAt))
	}
}

// NoteRoundTrip records the duration of a call that the peer answers immediately.
func (p *Peer) NoteRoundTrip(took time.Duration) {
	t := &p.trips
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.last[t.mu.count%roundTripSamples] = took
	t.mu.count++
	last := t.mu.last
	sorted := last[:min(t.mu.count, roundTripSamples)]
	slices.Sort(sorted)
	t.shortest.Store(int64(sorted[0]))
	if len(sorted) == roundTripSamples {
		t.median.Store(int64(max(sorted[roundTripSamples/2], 1)))
	}
}

// Ping measures the round-trip time in the background. It repeats until UsualRoundTrip has enough samples. See
// MuxConfig.Pings.
func (p *Peer) Ping() {
	sent := time.Now()
	_ = p.Call(opPing, sent.Add(pingTimeout), nil, nil, pingCompletion{p, sent}, 0)
}

type pingCompletion struct {
	peer *Peer
	sent time.Time
}

func (c pingCompletion) Complete(_ uint64, _ []byte, err error) {
	if _, refused := errors.AsType[*RemoteError](err); err == nil || refused {
		c.peer.NoteAnswer(c.sent)
		if c.peer.UsualRoundTrip() == 0 {
			c.peer.Ping()
		} else if c.peer.m.cfg.AsClient {
			c.peer.m.updateMaxRoundTrip()
		}
	} else if errors.Is(err, ErrDeadline) {
		c.peer.trips.expiredPings.Add(1)
	}
}

func (m *Mux) updateMaxRoundTrip() {
	m.mu.Lock()
	defer m.mu.Unlock()
	var longest time.Duration
	for _, p := range m.mu.order {
		longest = max(longest, p.RoundTrip())
	}
	m.maxRoundTrip.Store(int64(longest))
}

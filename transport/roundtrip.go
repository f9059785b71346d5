package transport

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// opPing is the operation of a ping. The layer above has only to refuse it.
	opPing = 0
	// pingTimeout is how long the answer to a ping is waited for.
	pingTimeout = 2 * time.Second
	// roundTripSamples is of how many round trips the shortest counts. Several, so that one that was held up
	// does no harm; few, so that a longer route shows soon.
	roundTripSamples = 4
)

// roundTripStats are the last ones that were measured to a peer.
type roundTripStats struct {
	shortest, median atomic.Int64
	expiredPings     atomic.Int32 // pings, since the last sweep
	mu               struct {
		sync.Mutex
		last  [roundTripSamples]time.Duration // a ring
		count uint64
		// answered is when NoteAnswer last took a round trip in.
		answered time.Time
	}
}

// RoundTrip is how long the network takes to the peer and back, or 0 before that was measured.
func (p *Peer) RoundTrip() time.Duration { return time.Duration(p.trips.shortest.Load()) }

// UsualRoundTrip is the median of the last round trips, or 0 before there are several. Another peer
// whose RoundTrip is well above it is further away, and not just by jitter.
func (p *Peer) UsualRoundTrip() time.Duration { return time.Duration(p.trips.median.Load()) }

// NoteAnswer takes in the round trip of a call that the peer answers at once, and has answered just now.
// Of calls that were under way together only the first counts. One pause of either node holds them all up,
// and would otherwise look like a longer route.
func (p *Peer) NoteAnswer(sent time.Time) {
	t, answered := &p.trips, now()
	t.mu.Lock()
	overlaps := sent.Before(t.mu.answered)
	if !overlaps {
		t.mu.answered = answered
	}
	t.mu.Unlock()
	if !overlaps {
		p.NoteRoundTrip(answered.Sub(sent))
	}
}

// NoteRoundTrip takes in how long a call took that the peer answers at once.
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

// Ping measures one round trip, or as many as UsualRoundTrip lacks, and does not wait for that. See MuxConfig.Pings.
func (p *Peer) Ping() {
	sent := now()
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

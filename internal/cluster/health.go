package cluster

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"example.com/kvstore/internal/base/defences"
	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/pace"
	"example.com/kvstore/internal/base/run"
	"example.com/kvstore/replica"
	"example.com/kvstore/transport"
)

const (
	// latencyWindow is how far back the mean latency looks. A much shorter stall hardly shows.
	latencyWindow = time.Second
	// sampleEvery is the least time between two reads that count for it.
	sampleEvery = 100 * time.Microsecond
	// HangsAfter is how long a member may take over a probe, or over a write to its log,
	// before it counts as hanging. A distant one gets more time, up to maxProbeTimeout.
	HangsAfter, maxProbeTimeout = 200 * time.Millisecond, time.Second
	// stallPenaltyDuration is how long a member that has stalled a read is asked after others that are as near. Lost
	// packets stall too few reads to move the mean, but enough to make the 99th percentile.
	stallPenaltyDuration = time.Minute
	// probeValidFor is how long a good answer spares the next probe.
	probeValidFor = 10 * time.Millisecond
	// probeRequest is the body of an OpClock request that is a probe.
	probeRequest = 1
)

// Health is what this node has seen of a member: how long it takes over reads, and
// whether it hangs because its process or its disk stands still.
type Health struct {
	// Allowances are those of the jobs that move records to or from the member. Each job has its own, or the
	// small messages of one would take away the time that another needs.
	Allowances struct{ Hints, Listings, Pages, Rounds pace.Allowance }

	// latency is a mean over time of what single reads take beyond the round trip, in nanoseconds: an answer weighs as much
	// as the time since the one before. It is 0 before the first.
	latency     atomic.Int64
	answeredAt  atomic.Int64 // the last answer, in Unix nanoseconds
	retriedAt   atomic.Int64 // the last time that RetryDue was true
	connectedAt atomic.Int64 // when it was last seen to have a connection
	silent      atomic.Bool  // it ignored a probe and has not answered a read quickly since
	stalled     atomic.Bool  // a read took SpareAfter, and it has been degraded since
	stalledAt   atomic.Int64 // when a read last did, if that is within stallPenaltyDuration
	far         crossCentreWrites

	mu struct {
		sync.Mutex
		healthyAt time.Time // when it was last known not to hang
		hangs     bool
		probe     *probe // the one under way, or nil
	}
}

type probe struct {
	sent time.Time
	done chan struct{} // closed when it is answered or has failed
}

// NoteRead takes in how long a read took, or has gone unanswered. Of two concurrent calls
// one may be lost.
func (n *Node) NoteRead(now time.Time, took time.Duration) {
	h := n.Health
	took = max(took-n.RoundTrip(), 1)
	if took < SpareAfter && h.silent.Load() {
		h.silent.Store(false)
	} else if took >= SpareAfter {
		h.noteStall(now)
	}
	if time.Duration(now.UnixNano()-h.answeredAt.Load()).Abs() < sampleEvery {
		return
	}
	last := h.answeredAt.Swap(now.UnixNano())
	mean := h.latency.Load()
	if last == 0 {
		h.latency.Store(int64(took))
		return
	}
	since := float64(max(now.UnixNano()-last, 0))
	h.latency.Store(mean + int64(float64(int64(took)-mean)*since/(since+float64(latencyWindow))))
}

// NoteListing is NoteRead for an answer whose time depends on how many keys the member has passed over. It
// counts only if it has stalled, and leaves the mean alone.
func (n *Node) NoteListing(now time.Time, took time.Duration) {
	if took-n.RoundTrip() >= SpareAfter {
		n.Health.noteStall(now)
	}
}

func (h *Health) noteStall(now time.Time) {
	h.stalled.Store(true)
	h.stalledAt.Store(now.UnixNano())
}

// expireStall forgets a stall that is long past, or that a slow disk explains: of that the member tells when it is over.
func (n *Node) expireStall(now time.Time) {
	h := n.Health
	if at := h.stalledAt.Load(); time.Duration(now.UnixNano()-at).Abs() > stallPenaltyDuration || n.Degraded {
		h.stalledAt.CompareAndSwap(at, 0)
	}
}

// Stalls reports whether the member has ignored a probe, or its reads take about as long as one waits for them.
func (h *Health) Stalls() bool { return h.silent.Load() || h.latency.Load() > int64(SpareAfter/2) }

// Silent reports whether the member has ignored a probe, and has answered no read quickly since.
func (h *Health) Silent() bool { return h.silent.Load() }

// WasSlow reports whether the member stalls, has lately stalled a read, or tells of a slow disk.
func (n *Node) WasSlow() bool {
	return n.Health.Stalls() || n.Health.stalledAt.Load() != 0 || n.Degraded
}

// diskIsSlow reports whether a member whose log is slow has also stalled a read. The mean hides
// that while its cache answers most of them.
func (n *Node) diskIsSlow() bool {
	stalled := n.Health.stalled.Load()
	if stalled && !n.Degraded {
		n.Health.stalled.Store(false)
	}
	return stalled && n.Degraded
}

// NoteWrite takes in that the member has just coordinated a write.
func (h *Health) NoteWrite() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.healthyAt = run.Now()
	h.mu.hangs = false
}

// RetryDue is true once a latencyWindow. A slow member is then asked as well, or nobody
// would learn that it is quick again.
func (h *Health) RetryDue(now time.Time) bool {
	last := h.retriedAt.Load()
	return now.UnixNano()-last > int64(latencyWindow) && h.retriedAt.CompareAndSwap(last, now.UnixNano())
}

// Hangs reports whether a member hangs, and probes it unless that is known. One that was
// seen to hang is not waited for again until it has answered.
func (c *Cluster) Hangs(ctx context.Context, n *Node) bool {
	switch {
	case !defences.Probe:
		return false
	case n.Local():
		return c.store.Throttle.Delay() > HangsAfter
	}
	h := n.Health
	p, wait := h.startProbe(n.Peer)
	if p == nil || wait == 0 {
		return p != nil
	}
	_, err := run.Wait(ctx, p.sent.Add(wait), p.done)
	if ctx.Err() != nil {
		return false // the call fails by itself
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil {
		h.silent.Store(true)
		h.mu.hangs = h.mu.hangs || h.mu.probe == p
	}
	return h.mu.hangs
}

// IgnoresProbe reports whether another member leaves a probe unanswered now. Unlike Hangs it goes by no earlier
// probe, and does not mind a slow log.
func (c *Cluster) IgnoresProbe(ctx context.Context, n *Node) bool {
	p, _ := n.Health.startProbe(n.Peer)
	if p == nil {
		return false
	}
	_, err := run.Wait(ctx, p.sent.Add(probeTimeout(n.Peer)), p.done)
	return err != nil && ctx.Err() == nil
}

// ProbeOverdue is IgnoresProbe for a caller that must not wait, and so asks again and again. The first call sends the probe.
func (n *Node) ProbeOverdue() bool {
	if n.Local() {
		return false
	}
	p, _ := n.Health.startProbe(n.Peer)
	return p != nil && run.Since(p.sent) > probeTimeout(n.Peer)
}

// probeTimeout is how long a healthy member may take over a probe.
func probeTimeout(peer *transport.Peer) time.Duration {
	return min(HangsAfter+2*peer.RoundTrip(), maxProbeTimeout)
}

// Probe sends the probe of a later call of Hangs now, and does not wait.
func (n *Node) Probe() {
	if !n.Local() && defences.Probe {
		n.Health.startProbe(n.Peer)
	}
}

// startProbe gives the probe under way, or a new one, and how long its answer may take.
// The probe is nil if the member is known to be well; the time is 0 if it is known to hang.
func (h *Health) startProbe(peer *transport.Peer) (p *probe, wait time.Duration) {
	h.mu.Lock()
	now := run.Now()
	if now.Sub(h.mu.healthyAt) < probeValidFor {
		h.mu.Unlock()
		return nil, 0
	}
	if !h.mu.hangs {
		wait = probeTimeout(peer)
	}
	first := h.mu.probe == nil
	if first {
		h.mu.probe = &probe{sent: now, done: make(chan struct{})}
	}
	p = h.mu.probe
	h.mu.Unlock()
	if first {
		if err := peer.Call(replica.OpClock, now.Add(maxProbeTimeout), []byte{probeRequest}, nil, completionFunc(h.endProbe), 0); err != nil {
			h.endProbe(nil, err)
		}
	}
	return p, wait
}

// endProbe takes the answer. A failed connection is no sign of hanging: whoever forwards
// a write over it is told at once.
func (h *Health) endProbe(body []byte, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	p := h.mu.probe
	h.mu.probe = nil
	defer close(p.done)
	if err != nil {
		h.mu.hangs = errs.FromCall(err) == errs.Timeout
		return
	}
	// An older version does not tell the delay of its log.
	h.mu.hangs = len(body) == 24 && time.Duration(uint64At(body, 2)) > HangsAfter
	if !h.mu.hangs {
		h.mu.healthyAt = run.Now()
	}
}

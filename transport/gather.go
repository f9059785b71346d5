package transport

import (
	"sync"
	"sync/atomic"

	"example.com/kvstore/internal/base/run"
)

// A gather keeps messages back while more are about to be sent, so that they leave in one
// write. It waits only for goroutines that can run, never for a timer.
//
// Yielding the processor does not do that: an idle one picks the writer up at once.
type gather struct {
	// trust is how many more reads and writes rely on Hold being called. Without it they yield,
	// as the next best.
	trust atomic.Int32
	holds atomic.Int32
	mu    struct {
		sync.Mutex        // after out.mu
		outs       []*out // that keep frames back
	}
	releases atomic.Uint32 // since frames were last let go
	courtesy run.Courtesy  // for all yields of the connections
}

// On many cores there may always be some hold. Frames wait for at most gatherReleases of them,
// and not at all once they have gatherBytes.
const gatherReleases, gatherBytes = 64, 32 << 10

// gatherTrust is what a Hold sets trust to.
const gatherTrust = 16

// Hold says that a goroutine is being woken which is likely to send, such as a caller whose
// reply has come. Messages wait for it, so that they share a write. That goroutine must call
// Release as soon as it runs. Both may be called on a nil Mux.
func (m *Mux) Hold() {
	if m != nil && m.gather != nil {
		if m.gather.trust.Load() < gatherTrust {
			m.gather.trust.Store(gatherTrust)
		}
		m.gather.holds.Add(1)
	}
}

// Release ends one Hold.
func (m *Mux) Release() {
	if m != nil && m.gather != nil {
		m.gather.release()
	}
}

// knowsSenders reports whether the gather has lately been told of senders that are about to run. If it has no hold
// then, none is. The trust wears off, in case they stop telling.
func (g *gather) knowsSenders() bool { return g.trust.Load() > 0 && g.trust.Add(-1) >= 0 }

// yield lets senders run that the gather is not told of.
func (g *gather) yield() {
	if !g.knowsSenders() {
		g.courtesy.Yield()
	}
}

func (g *gather) release() {
	if g.holds.Add(-1) > 0 && g.releases.Add(1) < gatherReleases {
		return
	}
	g.releases.Store(0)
	var room [8]*out
	g.mu.Lock()
	outs := append(room[:0], g.mu.outs...)
	clear(g.mu.outs)
	g.mu.outs = g.mu.outs[:0]
	g.mu.Unlock()
	for _, o := range outs {
		o.resume()
	}
}

// enlist reports whether there is a hold. If so, a release will call o.resume.
func (g *gather) enlist(o *out) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.holds.Load() == 0 {
		return false
	}
	g.mu.outs = append(g.mu.outs, o)
	return true
}

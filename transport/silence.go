package transport

import (
	"sync/atomic"
	"time"
)

// A firewall that has forgotten a connection drops its packets without a word. From here that looks like a peer
// that stands still, whose calls may yet succeed and must not be given up. The difference is that a new
// connection gets through. So a silent link is pinged, then a witness is dialed, and the link is closed
// if it stays silent after the witness has opened.

const (
	// pingAfterSilence is the silence after which a link is pinged, beyond probeRoundTrips round trips. Calls that
	// wait for news are answered more often than that.
	pingAfterSilence = 1100 * time.Millisecond
	// Each further step takes probeInterval, which is above TCP's first retransmission, and as many round trips.
	probeInterval, probeRoundTrips = 250 * time.Millisecond, 2
	// pingsAfterProbe is how many more pings go unanswered before the link is closed.
	pingsAfterProbe = 2
	// minBytesPerSecond is the least bytes a second at which a large message is expected to travel.
	minBytesPerSecond = 128 << 10
)

// A silenceState is for how long calls were pending on a link and nothing was heard. The sweeper owns it.
type silenceState struct {
	length          time.Duration
	pings           int
	probe           *probeHandler
	pingsSinceProbe int // pings since the witness has opened
}

// closeIfUnresponsive closes a connection that is dead though nobody said so: a witness has got through, or
// calls expire on it and nothing has arrived for StallTimeout.
func (pc *peerConn) closeIfUnresponsive(expired int, remain bool) {
	heard := pc.receivedSinceSweep.Swap(false)
	if !remain {
		pc.longestCall.Store(0)
	}
	switch {
	case heard:
		pc.silence = silenceState{}
		return
	case expired == 0 && !remain, !pc.open.Load():
		return
	}
	s := &pc.silence
	cfg := &pc.p.m.cfg
	s.length += sweepInterval
	trips := probeRoundTrips * pc.p.RoundTrip()
	switch {
	case expired > 0 && s.length >= pc.stallTimeout():
		pc.c.Close()
	case cfg.Pings && !pc.p.isBulk && s.length >= pingAfterSilence+trips+time.Duration(s.pings)*(probeInterval+trips):
		pc.probeSilentConn()
	}
}

// stallTimeout is the silence after which a call that expires ends the connection. A silence is counted in whole
// sweeps, and so may seem shorter than the call that has waited through it.
//
// A bulk call counts for the first connection too. Its message may hold that one up, whose end would end both.
func (pc *peerConn) stallTimeout() time.Duration {
	longest := pc.longestCall.Load()
	if second := pc.bulk.currentConn(); second != nil {
		longest = max(longest, second.longestCall.Load())
	}
	return max(pc.p.m.cfg.Limits.stallTimeout(), time.Duration(longest)-2*sweepInterval)
}

// noteBulkCall notes the time that a call on a bulk connection has. Its message may need all of that on a thin
// link, so the calls that expire behind it must not end the connection.
func (pc *peerConn) noteBulkCall(remaining time.Duration) {
	for {
		longest := pc.longestCall.Load()
		noted := pc.longestCall.CompareAndSwap(longest, max(longest, int64(remaining)))
		if noted {
			return
		}
	}
}

// probeSilentConn takes the next step against a silent link.
func (pc *peerConn) probeSilentConn() {
	s := &pc.silence
	s.pings++
	switch {
	case s.pings == 1:
		pc.p.Ping()
	case s.probe == nil:
		s.probe = new(probeHandler)
		pc.p.m.ep.Dial(pc.p.addr, s.probe)
	case !s.probe.opened.Load():
	case s.pingsSinceProbe >= pingsAfterProbe && !pc.mayBeBusyWithLargeMessage():
		pc.c.Close()
	default:
		// A link that is too full for a ping is given up as well: none of its many calls has had an answer.
		pc.p.Ping()
		s.pingsSinceProbe++
	}
}

// A largeMessage is the largest one above readBufferBytes that a link has sent within FrameTimeout.
type largeMessage struct {
	bytes   int
	expires time.Time
}

func (pc *peerConn) noteLargeMessage(bytes int) {
	if last := pc.sentLarge.Load(); last == nil || bytes >= last.bytes || now().After(last.expires) {
		pc.sentLarge.Store(&largeMessage{bytes, now().Add(pc.p.m.cfg.Limits.frameTimeout())})
	}
}

// mayBeBusyWithLargeMessage reports whether a large message on a thin link may explain the silence so far.
func (pc *peerConn) mayBeBusyWithLargeMessage() bool {
	if stream, ok := pc.c.(*streamConn); ok && stream.readingLargeFrame.Load() {
		return true
	}
	sent := pc.sentLarge.Load()
	return sent != nil && now().Before(sent.expires) && pc.silence.length < time.Duration(sent.bytes)*time.Second/minBytesPerSecond
}

// A probeHandler is the handler of a connection that is only dialed to see whether it opens.
type probeHandler struct{ opened atomic.Bool }

func (h *probeHandler) Opened(c Conn) {
	h.opened.Store(true)
	c.Close()
}

func (*probeHandler) Receive(Conn, []byte) {}
func (*probeHandler) BatchEnd(Conn)        {}
func (*probeHandler) Closed(Conn, error)   {}

package transport

import (
	"sync/atomic"
	"time"
)

// A firewall that has lost the state of a connection drops its packets silently. That looks the same as a paused
// peer, whose calls may still succeed and must not be abandoned. The difference is that a new connection gets
// through the firewall. So a silent connection is first pinged, and then a probe connection is dialed. The silent
// connection is closed if it stays silent after the probe has opened.

const (
	// pingAfterSilence, plus probeRoundTrips round trips, is how long a connection may be silent before it is
	// pinged. It exceeds the duration of a long poll, so that a healthy long poll causes no pings.
	pingAfterSilence = 1100 * time.Millisecond
	// probeInterval, plus probeRoundTrips round trips, is the pause between two checks of a silent connection. It
	// is longer than TCP's first retransmission timeout.
	probeInterval   = 250 * time.Millisecond
	probeRoundTrips = 2
	// A silent connection is tested by dialing a second one to the same peer. If that succeeds, the first is closed
	// after pingsAfterProbe more unanswered pings.
	pingsAfterProbe = 2
	// minBytesPerSecond is the lowest bandwidth that is assumed for the transfer of a large message.
	minBytesPerSecond = 128 << 10
)

// silenceState tracks how long a connection has had pending calls without receiving anything. Only
// sweepExpiredCalls accesses it.
type silenceState struct {
	length          time.Duration
	pings           int
	probe           *probeHandler
	pingsSinceProbe int // pings sent since the probe connection opened
}

// closeIfUnresponsive closes a connection that has died without an error. A silent connection counts as dead if a
// new connection to the peer succeeds, or if calls expire and nothing has arrived for StallTimeout.
func (pc *peerConn) closeIfUnresponsive(expired int, callsRemain bool) {
	heard := pc.receivedSinceSweep.Swap(false)
	if !callsRemain {
		pc.longestBulkTimeout.Store(0)
	}
	switch {
	case heard:
		pc.silence = silenceState{}
		return
	case expired == 0 && !callsRemain, !pc.open.Load():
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

// stallTimeout returns how long the connection must have been silent before a timed-out call closes it. That is
// normally Limits.StallTimeout. A call with a large message (a bulk call) can raise it to the call's own timeout,
// minus a margin for the coarse measurement of silence.
//
// Bulk calls extend the main connection's timeout too. A large message may starve the main connection, and closing
// the main connection would also abort that message.
func (pc *peerConn) stallTimeout() time.Duration {
	longest := pc.longestBulkTimeout.Load()
	if second := pc.bulk.currentConn(); second != nil {
		longest = max(longest, second.longestBulkTimeout.Load())
	}
	return max(pc.p.m.cfg.Limits.stallTimeout(), time.Duration(longest)-2*sweepInterval)
}

// noteBulkCall records the timeout of a call on the connection for large messages. On a slow link the transfer may
// need all of that time, and the connection must not be closed as stalled when shorter calls time out meanwhile.
func (pc *peerConn) noteBulkCall(remaining time.Duration) {
	for {
		longest := pc.longestBulkTimeout.Load()
		noted := pc.longestBulkTimeout.CompareAndSwap(longest, max(longest, int64(remaining)))
		if noted {
			return
		}
	}
}

// probeSilentConn takes the next step in testing a silent connection: it pings, dials a probe connection, pings
// again, and finally closes.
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
		// The ping counts even if the queue is too full to send it, because none of the many queued calls has been
		// answered either.
		pc.p.Ping()
		s.pingsSinceProbe++
	}
}

// A largeMessage records the largest message above readBufferBytes that a connection has sent within the last
// FrameTimeout.
type largeMessage struct {
	bytes   int
	expires time.Time
}

func (pc *peerConn) noteLargeMessage(bytes int) {
	if last := pc.sentLarge.Load(); last == nil || bytes >= last.bytes || now().After(last.expires) {
		pc.sentLarge.Store(&largeMessage{bytes, now().Add(pc.p.m.cfg.Limits.frameTimeout())})
	}
}

// mayBeBusyWithLargeMessage reports whether a large message on a slow link could explain why the connection is
// silent.
func (pc *peerConn) mayBeBusyWithLargeMessage() bool {
	if stream, ok := pc.c.(*streamConn); ok && stream.readingLargeFrame.Load() {
		return true
	}
	sent := pc.sentLarge.Load()
	return sent != nil && now().Before(sent.expires) && pc.silence.length < time.Duration(sent.bytes)*time.Second/minBytesPerSecond
}

// A probeHandler handles a connection that is dialed only to test whether the peer is reachable.
type probeHandler struct{ opened atomic.Bool }

func (h *probeHandler) Opened(c Conn) {
	h.opened.Store(true)
	c.Close()
}

func (*probeHandler) Receive(Conn, []byte) {}
func (*probeHandler) BatchEnd(Conn)        {}
func (*probeHandler) Closed(Conn, error)   {}

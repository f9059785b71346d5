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
	// A connection is pinged once it has received nothing for pingAfterSilence plus probeRoundTrips round trips.
	//
	// Clients wait for changes with long polls. A node answers those sooner than this, so they cause no pings.
	pingAfterSilence = 1100 * time.Millisecond
	// Checks of a silent connection are spaced by probeInterval plus probeRoundTrips round trips. That gives TCP
	// time to retransmit a lost packet.
	probeInterval   = 250 * time.Millisecond
	probeRoundTrips = 2
	// A silent connection is tested by dialing a probe connection to the same peer. Once the probe has opened, the
	// silent connection is closed after pingsAfterProbe more unanswered pings.
	pingsAfterProbe = 2
	// minBytesPerSecond is the lowest bandwidth that is assumed for the transfer of a large message.
	minBytesPerSecond = 128 << 10
)

// peerSilenceTracker tracks how long a connection has had pending calls without receiving anything. Only
// sweepExpiredCalls accesses it.
type peerSilenceTracker struct {
	length          time.Duration
	pings           int
	probe           *probeHandler
	pingsSinceProbe int // pings sent since a test connection showed that the peer is reachable
}

// scheduleSweep schedules the sweep for a call that has just been registered.
//
// Sweeps also measure silence, so that replies need not read the clock. They can be skipped only for a lone call on an
// open connection, where the silence equals the call's age. A bulk call needs them to reset longestBulkTimeout.
func (pc *peerConn) scheduleSweep(deadline time.Time, remaining time.Duration) {
	m := pc.p.m
	var dueIn time.Duration
	if pc.open.Load() && !pc.p.isBulk {
		sentAt := max(deadline.Sub(m.start)-remaining, 1)
		isLone := pc.loneCallSentAt.CompareAndSwap(0, int64(sentAt))
		if isLone {
			dueIn = min(remaining, maxSweepDelay)
		}
	}
	m.sweeper.Schedule(dueIn)
}

// takeLoneCallAge resets loneCallSentAt, and returns how long that call has waited, or 0 if there is none.
func (pc *peerConn) takeLoneCallAge(t time.Time) time.Duration {
	sentAt := time.Duration(pc.loneCallSentAt.Swap(0))
	if sentAt == 0 {
		return 0
	}
	return t.Sub(pc.p.m.start) - sentAt
}

// closeIfUnresponsive closes a connection that has died without an error. A silent connection counts as dead if a
// new connection to the peer succeeds, or if calls expire and nothing has arrived for StallTimeout.
func (pc *peerConn) closeIfUnresponsive(expiredCalls int, callsRemain bool, loneCallAge time.Duration) {
	heard := pc.receivedSinceSweep.Swap(false)
	if !callsRemain {
		pc.longestBulkTimeout.Store(0)
	}
	silentFor := max(loneCallAge, sweepInterval)
	if heard {
		pc.silence = peerSilenceTracker{}
		silentFor = loneCallAge
	}
	hadCalls := expiredCalls != 0 || callsRemain
	if silentFor <= 0 || !hadCalls || !pc.open.Load() {
		return
	}
	s := &pc.silence
	cfg := &pc.p.m.cfg
	s.length += silentFor
	trips := probeRoundTrips * pc.p.RoundTrip()
	switch {
	case expiredCalls > 0 && s.length >= pc.stallTimeout():
		pc.c.Close()
	case cfg.Pings && !pc.p.isBulk && s.length >= pingAfterSilence+trips+time.Duration(s.pings)*(probeInterval+trips):
		pc.probeSilentConn()
	}
}

// stallTimeout returns how long the connection may stay silent before it counts as dead. Normally that is
// Limits.StallTimeout. A pending large transfer (Peer.Bulk) can extend the limit to just under the transfer's own
// timeout.
//
// The extension also applies to the peer's main connection, which may fall silent while the transfer takes all the
// bandwidth. Closing the main connection would abort the transfer.
func (pc *peerConn) stallTimeout() time.Duration {
	longest := pc.longestBulkTimeout.Load()
	if second := pc.bulk.currentConn(); second != nil {
		longest = max(longest, second.longestBulkTimeout.Load())
	}
	return max(pc.p.m.cfg.Limits.stallTimeout(), time.Duration(longest)-2*sweepInterval)
}

// recordBulkCallTimeout records the timeout of a call with a large message. On a slow link the transfer may take that long,
// and the connection must not be closed as stalled in the meantime.
func (pc *peerConn) recordBulkCallTimeout(callTimeout time.Duration) {
	for {
		longest := pc.longestBulkTimeout.Load()
		noted := pc.longestBulkTimeout.CompareAndSwap(longest, max(longest, int64(callTimeout)))
		if noted {
			return
		}
	}
}

// probeSilentConn takes one step in testing a connection that receives nothing. Successive calls ping the peer,
// dial a second connection to check that the peer is reachable, ping again, and finally close the silent
// connection.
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
		// Count the ping as unanswered even if a full queue keeps it from being sent. A queue full of unanswered
		// calls is equally good evidence of a dead connection.
		pc.p.Ping()
		s.pingsSinceProbe++
	}
}

// A recentMaxMessageSize records the size of the largest message that a connection has sent recently. It is used to tell a
// slow transfer from a dead connection.
type recentMaxMessageSize struct {
	bytes   int
	expires time.Time
}

func (pc *peerConn) recordLargeMessageSize(bytes int) {
	if last := pc.sentLarge.Load(); last == nil || bytes >= last.bytes || time.Now().After(last.expires) {
		pc.sentLarge.Store(&recentMaxMessageSize{bytes, time.Now().Add(pc.p.m.cfg.Limits.frameTimeout())})
	}
}

// mayBeBusyWithLargeMessage reports whether a large message on a slow link could explain why the connection is
// silent.
func (pc *peerConn) mayBeBusyWithLargeMessage() bool {
	if stream, ok := pc.c.(*streamConn); ok && stream.readingLargeFrame.Load() {
		return true
	}
	sent := pc.sentLarge.Load()
	return sent != nil && time.Now().Before(sent.expires) && pc.silence.length < time.Duration(sent.bytes)*time.Second/minBytesPerSecond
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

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
	// suspectAfter is the silence after which a link is pinged, beyond silentTrips round trips. Calls that
	// wait for news are answered more often than that.
	suspectAfter = 1100 * time.Millisecond
	// Each further step takes suspectStep, which is above TCP's first retransmission, and as many round trips.
	suspectStep, silentTrips = 250 * time.Millisecond, 2
	// stepsAfterWitness is how many more pings go unanswered before the link is closed.
	stepsAfterWitness = 2
	// thinLink is the least bytes a second at which a large message is expected to travel.
	thinLink = 128 << 10
)

// A silence is for how long calls were pending on a link and nothing was heard. The sweeper owns it.
type silence struct {
	length  time.Duration
	pings   int
	witness *witness
	ignored int // pings since the witness has opened
}

// watch closes a connection that is dead though nobody said so: a witness has got through, or
// calls expire on it and nothing has arrived for StallTimeout.
func (l *link) watch(expired int, remain bool) {
	heard := l.heard.Swap(false)
	if !remain {
		l.longestCall.Store(0)
	}
	switch {
	case heard:
		l.silence = silence{}
		return
	case expired == 0 && !remain, !l.open.Load():
		return
	}
	s := &l.silence
	cfg := &l.p.m.cfg
	s.length += sweepInterval
	trips := silentTrips * l.p.RoundTrip()
	switch {
	case expired > 0 && s.length >= l.stallsAfter():
		l.c.Close()
	case cfg.Pings && !l.p.second && s.length >= suspectAfter+trips+time.Duration(s.pings)*(suspectStep+trips):
		l.suspect()
	}
}

// stallsAfter is the silence after which a call that expires ends the connection. A silence is counted in whole
// sweeps, and so may seem shorter than the call that has waited through it.
//
// A bulk call counts for the first connection too. Its message may hold that one up, whose end would end both.
func (l *link) stallsAfter() time.Duration {
	longest := l.longestCall.Load()
	if second := l.bulk.link(); second != nil {
		longest = max(longest, second.longestCall.Load())
	}
	return max(l.p.m.cfg.Limits.stallTimeout(), time.Duration(longest)-2*sweepInterval)
}

// noteBulkCall notes the time that a call on a bulk connection has. Its message may need all of that on a thin
// link, so the calls that expire behind it must not end the connection.
func (l *link) noteBulkCall(remaining time.Duration) {
	for {
		longest := l.longestCall.Load()
		noted := l.longestCall.CompareAndSwap(longest, max(longest, int64(remaining)))
		if noted {
			return
		}
	}
}

// suspect takes the next step against a silent link.
func (l *link) suspect() {
	s := &l.silence
	s.pings++
	switch {
	case s.pings == 1:
		l.p.Ping()
	case s.witness == nil:
		s.witness = new(witness)
		l.p.m.ep.Dial(l.p.addr, s.witness)
	case !s.witness.opened.Load():
	case s.ignored >= stepsAfterWitness && !l.carriesLarge():
		l.c.Close()
	default:
		// A link that is too full for a ping is given up as well: none of its many calls has had an answer.
		l.p.Ping()
		s.ignored++
	}
}

// A largeMessage is the largest one above readBuffer that a link has sent within FrameTimeout.
type largeMessage struct {
	bytes   int
	expires time.Time
}

func (l *link) noteLarge(bytes int) {
	if last := l.sentLarge.Load(); last == nil || bytes >= last.bytes || now().After(last.expires) {
		l.sentLarge.Store(&largeMessage{bytes, now().Add(l.p.m.cfg.Limits.frameTimeout())})
	}
}

// carriesLarge reports whether a large message on a thin link may explain the silence so far.
func (l *link) carriesLarge() bool {
	if stream, ok := l.c.(*streamConn); ok && stream.readsLarge.Load() {
		return true
	}
	sent := l.sentLarge.Load()
	return sent != nil && now().Before(sent.expires) && l.silence.length < time.Duration(sent.bytes)*time.Second/thinLink
}

// A witness is the handler of a connection that is only dialed to see whether it opens.
type witness struct{ opened atomic.Bool }

func (w *witness) Opened(c Conn) {
	w.opened.Store(true)
	c.Close()
}

func (*witness) Receive(Conn, []byte) {}
func (*witness) BatchEnd(Conn)        {}
func (*witness) Closed(Conn, error)   {}

package transport

import (
	"fmt"
	"strings"
	"sync/atomic"
)

// Metrics counts what an endpoint and a Mux did since they were opened.
type Metrics struct {
	Open int // open connections
	// Writes counts write system calls. Under load, each should carry several frames.
	Writes uint64
	// Reads counts read system calls.
	Reads     uint64
	FramesOut uint64
	FramesIn  uint64
	BytesOut  uint64
	BytesIn   uint64
	// Refused counts the inbound connections that were refused or whose handshake failed.
	Refused uint64

	Dials uint64
	// Lost counts the outbound connections that ended. The extra connections for large messages (see Peer.Bulk) are
	// not counted.
	Lost      uint64
	Busy      uint64 // sends that failed with ErrBusy
	Expired   uint64 // calls that ended with ErrDeadline
	Late      uint64 // replies that arrived after their call had ended
	Malformed uint64 // messages that broke the protocol
}

// Metrics returns a snapshot of the counters.
func (m *Mux) Metrics() Metrics {
	var s Metrics
	if e, ok := m.ep.(interface{ Metrics() Metrics }); ok {
		s = e.Metrics()
	}
	c := &m.count
	s.Dials = c.dials.Load()
	s.Lost = c.lost.Load()
	s.Busy = c.busy.Load()
	s.Expired = c.expired.Load()
	s.Late = c.late.Load()
	s.Malformed = c.malformed.Load()
	return s
}

// String formats the counters as a table.
func (s Metrics) String() string {
	var b strings.Builder
	perWrite := 0.0
	perRead := 0.0
	if s.Writes > 0 {
		perWrite = float64(s.FramesOut) / float64(s.Writes)
	}
	if s.Reads > 0 {
		perRead = float64(s.FramesIn) / float64(s.Reads)
	}
	fmt.Fprintf(&b, "transport  %8s %12s %12s %12s %10s\n", "open", "calls", "frames", "bytes", "per call")
	fmt.Fprintf(&b, "  written  %8d %12d %12d %12d %10.1f\n", s.Open, s.Writes, s.FramesOut, s.BytesOut, perWrite)
	fmt.Fprintf(&b, "  read     %8s %12d %12d %12d %10.1f\n", "", s.Reads, s.FramesIn, s.BytesIn, perRead)
	fmt.Fprintf(&b, "  dialed %d, lost %d, refused %d, busy %d, expired %d, late %d, malformed %d\n",
		s.Dials, s.Lost, s.Refused, s.Busy, s.Expired, s.Late, s.Malformed)
	return b.String()
}

// byteCounters counts the bytes on a peer's connections, after compression and including frame headers.
type byteCounters struct{ sent, received atomic.Uint64 }

// byteCountersFor returns the traffic counters for the connection that h handles. Only the outbound connections of
// a Mux count towards Peer.Bytes, so any other connection gets separate counters.
func byteCountersFor(h Handler) *byteCounters {
	if l, ok := h.(*peerConn); ok {
		return l.p.volume
	}
	return new(byteCounters)
}

// Bytes returns the total size of the requests sent to the peer and of the replies received, including the Bulk
// connection. Only this package's transports count bytes.
func (p *Peer) Bytes() (sent, received uint64) { return p.volume.sent.Load(), p.volume.received.Load() }

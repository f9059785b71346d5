package transport

import (
	"fmt"
	"strings"
	"sync/atomic"
)

// Metrics counts what an endpoint and a Mux did since they were opened.
type Metrics struct {
	Open      int    // connections
	Writes    uint64 // system calls that wrote; each carried several frames, if all is well
	Reads     uint64 // and that read
	FramesOut uint64
	FramesIn  uint64
	BytesOut  uint64
	BytesIn   uint64
	Refused   uint64 // handshakes that failed, on connections that others dialed

	Dials     uint64
	Lost      uint64 // dialed connections that ended, without those of Peer.Bulk
	Busy      uint64 // ErrBusy
	Expired   uint64 // calls that ended with ErrDeadline
	Late      uint64 // replies that came after that
	Malformed uint64 // messages that broke the protocol
}

// Metrics gives a snapshot.
func (m *Mux) Metrics() Metrics {
	var s Metrics
	if e, ok := m.ep.(interface{ Metrics() Metrics }); ok {
		s = e.Metrics()
	}
	c := &m.count
	s.Dials, s.Lost, s.Busy = c.dials.Load(), c.lost.Load(), c.busy.Load()
	s.Expired, s.Late, s.Malformed = c.expired.Load(), c.late.Load(), c.malformed.Load()
	return s
}

// String gives the counts as a table.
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

// A byteCounters counts the bytes of a peer's connections, with their frames and as compressed.
type byteCounters struct{ sent, received atomic.Uint64 }

// byteCountersFor gives what counts the bytes of a connection with this handler.
func byteCountersFor(h Handler) *byteCounters {
	if l, ok := h.(*peerConn); ok {
		return l.p.volume
	}
	return new(byteCounters)
}

// Bytes tells how much this side's requests to the peer have taken so far, and the replies to them. That includes
// those of Bulk. Only the transports of this package count.
func (p *Peer) Bytes() (sent, received uint64) { return p.volume.sent.Load(), p.volume.received.Load() }

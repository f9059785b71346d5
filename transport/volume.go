package transport

import "sync/atomic"

// A volume counts the bytes of a peer's connections, with their frames and as compressed.
type volume struct{ sent, received atomic.Uint64 }

// volumeOf gives what counts the bytes of a connection with this handler.
func volumeOf(h Handler) *volume {
	if l, ok := h.(*link); ok {
		return l.p.volume
	}
	return new(volume)
}

// Bytes tells how much this side's requests to the peer have taken so far, and the replies to them. That includes
// those of Bulk. Only the transports of this package count.
func (p *Peer) Bytes() (sent, received uint64) { return p.volume.sent.Load(), p.volume.received.Load() }

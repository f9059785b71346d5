package transport

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
)

const (
	// maxOpening bounds what is kept of a caller's first bytes. A node's hello is shorter, in TLS too.
	maxOpening = 4 << 10
	// A record of TLS begins with its type, two bytes of version and two of length.
	recordHeader, handshakeRecord = 5, 0x16
	// nodeOffer is the extension of a ClientHello that offers the nodes' protocol alone (RFC 7301): its type, its
	// length, that of the list and that of the name.
	nodeOffer = "\x00\x10\x00\x0a\x00\x08\x07" + alpn
)

// A caller is an accepted connection that keeps its first bytes. If the two sides disagree on TLS, only those tell a
// node from a client or a health check.
type caller struct {
	net.Conn
	opening []byte
	known   bool // the handshake has succeeded, so nothing is kept any more
}

func (c *caller) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.known {
		c.opening = append(c.opening, b[:min(n, maxOpening-len(c.opening))]...)
	}
	return n, err
}

// isNode reports whether the caller has begun as a node does, with TLS or without. It may read on, until the
// deadline of the handshake.
func (c *caller) isNode() bool {
	switch {
	case bytes.HasPrefix(c.opening, []byte(magic)):
		return c.readUpTo(helloHeader+2) && binary.LittleEndian.Uint16(c.opening[helloHeader:])&flagClient == 0
	case len(c.opening) >= recordHeader && c.opening[0] == handshakeRecord:
		end := recordHeader + int(binary.BigEndian.Uint16(c.opening[3:]))
		return c.readUpTo(min(end, maxOpening)) && bytes.Contains(c.opening, []byte(nodeOffer))
	}
	return false
}

// readUpTo reports whether the opening could be brought to n bytes.
func (c *caller) readUpTo(n int) bool {
	_, err := io.ReadFull(c, make([]byte, max(n-len(c.opening), 0)))
	return err == nil
}

// A noNodeError is the failed TLS handshake of a caller that is no node: see Config.Refused.
type noNodeError struct{ error }

func (e noNodeError) Unwrap() error { return e.error }

// NoNode marks the error.
func (noNodeError) NoNode() {}

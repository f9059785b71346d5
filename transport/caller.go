package transport

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
)

const (
	// maxPrefixBytes bounds what is kept of a caller's first bytes. A node's hello is shorter, in TLS too.
	maxPrefixBytes = 4 << 10
	// A record of TLS begins with its type, two bytes of version and two of length.
	tlsRecordHeaderBytes, tlsHandshakeRecord = 5, 0x16
	// nodeALPNExtension is the extension of a ClientHello that offers the nodes' protocol alone (RFC 7301): its type, its
	// length, that of the list and that of the name.
	nodeALPNExtension = "\x00\x10\x00\x0a\x00\x08\x07" + alpn
)

// A sniffingConn is an accepted connection that keeps its first bytes. If the two sides disagree on TLS, only those tell a
// node from a client or a health check.
type sniffingConn struct {
	net.Conn
	prefix        []byte
	handshakeDone bool // the handshake has succeeded, so nothing is kept any more
}

func (c *sniffingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.handshakeDone {
		c.prefix = append(c.prefix, b[:min(n, maxPrefixBytes-len(c.prefix))]...)
	}
	return n, err
}

// isNode reports whether the caller has begun as a node does, with TLS or without. It may read on, until the
// deadline of the handshake.
func (c *sniffingConn) isNode() bool {
	switch {
	case bytes.HasPrefix(c.prefix, []byte(magic)):
		return c.fillPrefix(helloHeader+2) && binary.LittleEndian.Uint16(c.prefix[helloHeader:])&flagClient == 0
	case len(c.prefix) >= tlsRecordHeaderBytes && c.prefix[0] == tlsHandshakeRecord:
		end := tlsRecordHeaderBytes + int(binary.BigEndian.Uint16(c.prefix[3:]))
		return c.fillPrefix(min(end, maxPrefixBytes)) && bytes.Contains(c.prefix, []byte(nodeALPNExtension))
	}
	return false
}

// fillPrefix reports whether the opening could be brought to n bytes.
func (c *sniffingConn) fillPrefix(n int) bool {
	_, err := io.ReadFull(c, make([]byte, max(n-len(c.prefix), 0)))
	return err == nil
}

// A notNodeError is the failed TLS handshake of a caller that is no node: see Config.Refused.
type notNodeError struct{ error }

func (e notNodeError) Unwrap() error { return e.error }

// NoNode marks the error.
func (notNodeError) NoNode() {}

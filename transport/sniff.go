package transport

import (
	"bytes"
	"encoding/binary"
	"io"
	"net"
)

const (
	// maxPrefixBytes limits how many of a connection's first bytes are recorded. A node's hello is shorter than
	// this, with or without TLS.
	maxPrefixBytes = 4 << 10
	// A TLS record starts with one byte of type, two bytes of version and two bytes of length.
	tlsRecordHeaderBytes = 5
	tlsHandshakeRecord   = 0x16
	// nodeALPNExtension is the ClientHello extension that offers only the node protocol (RFC 7301). It consists of
	// the extension's type and length, the list's length, the name's length and the name.
	nodeALPNExtension = "\x00\x10\x00\x0a\x00\x08\x07" + alpn
)

// A sniffingConn is an accepted connection that records the first bytes read from it. If the handshake fails with a
// TLS error, these bytes show whether the dialer was a node, or just a client or a health check.
type sniffingConn struct {
	net.Conn
	prefix []byte
	// handshakeDone is set once the handshake has succeeded, and stops the recording.
	handshakeDone bool
}

func (c *sniffingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if !c.handshakeDone {
		c.prefix = append(c.prefix, b[:min(n, maxPrefixBytes-len(c.prefix))]...)
	}
	return n, err
}

// startsWithNodeHello reports whether the connection's first message identifies the dialer as a node. That message
// is either our plaintext hello or a TLS ClientHello. The method may read more bytes, and can block until the
// handshake deadline.
func (c *sniffingConn) startsWithNodeHello() bool {
	switch {
	case bytes.HasPrefix(c.prefix, []byte(magic)):
		return c.readFirstBytes(helloHeader+2) && binary.LittleEndian.Uint16(c.prefix[helloHeader:])&flagClient == 0
	case len(c.prefix) >= tlsRecordHeaderBytes && c.prefix[0] == tlsHandshakeRecord:
		end := tlsRecordHeaderBytes + int(binary.BigEndian.Uint16(c.prefix[3:]))
		return c.readFirstBytes(min(end, maxPrefixBytes)) && bytes.Contains(c.prefix, []byte(nodeALPNExtension))
	}
	return false
}

// readFirstBytes reads until c.prefix holds at least n bytes, and reports whether it succeeded.
func (c *sniffingConn) readFirstBytes(n int) bool {
	_, err := io.ReadFull(c, make([]byte, max(n-len(c.prefix), 0)))
	return err == nil
}

// A nonNodeDialerError marks a TLS handshake error as caused by a client or a health check rather than by another node.
type nonNodeDialerError struct{ error }

func (e nonNodeDialerError) Unwrap() error { return e.error }

// NoNode is a marker method. It tells a Config.Refused callback that the refused dialer was not a cluster node.
func (nonNodeDialerError) NoNode() {}

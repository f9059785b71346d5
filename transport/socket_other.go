//go:build !linux || race

package transport

import (
	"io"
	"net"
)

// newSocketReader gives the cheapest way to read nc. The race detector learns from ordinary
// system calls that a message was sent before it was received.
func newSocketReader(nc net.Conn) io.Reader { return nc }

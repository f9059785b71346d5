//go:build !linux || race

package socket

import (
	"io"
	"net"
)

// NewReader gives the cheapest way to read nc. The race detector learns from ordinary
// system calls that a message was sent before it was received.
func NewReader(nc net.Conn) io.Reader { return nc }

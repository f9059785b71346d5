//go:build !linux || race

package socket

import (
	"io"
	"net"
)

// NewReader returns nc itself. Race builds use this version even on Linux, because the race detector needs ordinary
// system calls to see that sending a message happens before receiving it.
func NewReader(nc net.Conn) io.Reader { return nc }

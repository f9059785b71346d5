//go:build !unix

package socket

import "net"

// A Writer does not exist on this platform, where every write may block.
type Writer struct{}

// NewWriter gives nil.
func NewWriter(net.Conn) *Writer { return nil }

// TryWrite must not be called.
func (*Writer) TryWrite([]byte) (int, error) { panic("socket: no direct writes here") }

//go:build !unix

package socket

import "net"

// Writer is a placeholder on this platform, where every write may block.
type Writer struct{}

// NewWriter returns nil, because this platform has no non-blocking writes.
func NewWriter(net.Conn) *Writer { return nil }

// TryWrite panics, because this platform has no non-blocking writes.
func (*Writer) TryWrite([]byte) (int, error) { panic("socket: no direct writes here") }

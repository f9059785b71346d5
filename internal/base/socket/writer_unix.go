//go:build unix

package socket

import (
	"net"
	"syscall"
)

// A Writer writes to a socket without ever waiting for it. The runtime has
// made the socket non-blocking, so a plain write system call says how much fits.
type Writer struct {
	raw syscall.RawConn
	do  func(fd uintptr) // bound once, so that a write allocates nothing
	b   []byte
	n   int
	err error
}

// NewWriter gives nil if nc is not a socket: TLS, or a stream in memory.
func NewWriter(nc net.Conn) *Writer {
	sc, ok := nc.(syscall.Conn)
	if !ok {
		return nil
	}
	raw, err := sc.SyscallConn()
	if err != nil {
		return nil
	}
	d := &Writer{raw: raw}
	d.do = d.writeTo
	return d
}

// TryWrite writes as much of b as fits now. It takes no lock and looks at no deadline, so its
// caller must be the only one that writes to the socket.
func (d *Writer) TryWrite(b []byte) (int, error) {
	d.b = b
	d.n = 0
	d.err = nil
	err := d.raw.Control(d.do)
	d.b = nil
	if err != nil {
		return d.n, err
	}
	return d.n, d.err
}

func (d *Writer) writeTo(fd uintptr) {
	for d.n < len(d.b) {
		n, err := writeSocket(fd, d.b[d.n:])
		if n > 0 {
			d.n += n
		}
		switch err {
		case nil:
		case syscall.EINTR:
		case syscall.EAGAIN:
			return
		default:
			d.err = err
			return
		}
	}
}

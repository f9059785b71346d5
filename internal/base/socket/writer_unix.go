//go:build unix

package socket

import (
	"net"
	"syscall"
)

// A Writer writes to a socket without blocking. The Go runtime has made the socket non-blocking, so the write
// system call accepts only as much as fits in the send buffer.
type Writer struct {
	raw syscall.RawConn
	// do caches the method value writeTo, so that TryWrite does not allocate.
	do  func(fd uintptr)
	b   []byte
	n   int
	err error
}

// NewWriter returns a Writer for nc, or nil if nc is not a plain socket, such as a TLS or in-memory connection.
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

// TryWrite writes as much of b as the socket accepts without blocking. It takes no lock and ignores deadlines. The
// caller must be the socket's only writer.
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

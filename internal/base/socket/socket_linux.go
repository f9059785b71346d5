//go:build !race

package socket

import (
	"fmt"
	"io"
	"net"
	"syscall"
	"unsafe"
)

// maxWriteBytes limits the size of one raw write, because the Go runtime cannot preempt it.
const maxWriteBytes = 256 << 10

// writeSocket writes as much of b as the socket accepts without blocking, up to maxWriteBytes.
func writeSocket(fd uintptr, b []byte) (int, error) {
	size := min(len(b), maxWriteBytes)
	n, _, errno := syscall.RawSyscall(syscall.SYS_WRITE, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(size))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// A reader reads a TCP connection with raw system calls. It respects the connection's deadline.
type reader struct {
	raw syscall.RawConn
	// do caches the method value tryReadSocket, so that Read does not allocate.
	do    func(fd uintptr) bool
	b     []byte
	n     uintptr
	errno syscall.Errno
}

// NewReader returns a low-overhead reader for a TCP connection, or nc itself for any other connection.
func NewReader(nc net.Conn) io.Reader {
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return nc
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nc
	}
	d := &reader{raw: raw}
	d.do = d.tryReadSocket
	return d
}

// Read implements io.Reader. b must not be empty.
func (d *reader) Read(b []byte) (int, error) {
	d.b = b
	switch err := d.raw.Read(d.do); {
	case err != nil:
		return 0, err
	case d.errno != 0:
		return 0, fmt.Errorf("read: %w", d.errno)
	case d.n == 0:
		return 0, io.EOF
	}
	return int(d.n), nil
}

func (d *reader) tryReadSocket(fd uintptr) (done bool) {
	for {
		d.n, _, d.errno = syscall.RawSyscall(syscall.SYS_READ, fd, uintptr(unsafe.Pointer(unsafe.SliceData(d.b))), uintptr(len(d.b)))
		if d.errno != syscall.EINTR {
			return d.errno != syscall.EAGAIN
		}
	}
}

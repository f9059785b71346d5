//go:build !race

package socket

import (
	"fmt"
	"io"
	"net"
	"syscall"
	"unsafe"
)

// maxWriteBytes is the most that one system call writes, since nothing can preempt it.
const maxWriteBytes = 256 << 10

// writeSocket writes as much of b as fits now.
func writeSocket(fd uintptr, b []byte) (int, error) {
	n, _, errno := syscall.RawSyscall(syscall.SYS_WRITE, fd, uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(min(len(b), maxWriteBytes)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}

// A reader reads a TCP connection, and heeds its deadline.
type reader struct {
	raw   syscall.RawConn
	do    func(fd uintptr) bool // bound once, so that a read allocates nothing
	b     []byte
	n     uintptr
	errno syscall.Errno
}

// NewReader gives the cheapest way to read nc.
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
	d.do = d.readFrom
	return d
}

// Read needs room in b.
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

func (d *reader) readFrom(fd uintptr) (done bool) {
	for {
		d.n, _, d.errno = syscall.RawSyscall(syscall.SYS_READ, fd, uintptr(unsafe.Pointer(unsafe.SliceData(d.b))), uintptr(len(d.b)))
		if d.errno != syscall.EINTR {
			return d.errno != syscall.EAGAIN
		}
	}
}

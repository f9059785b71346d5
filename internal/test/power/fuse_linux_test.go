//go:build system || invariants

package power

import (
	"encoding/binary"
	"errors"
	"os"
	"syscall"
)

// This is as much of the FUSE protocol as one file needs. The numbers and the layouts of the
// messages are those of the kernel's include/uapi/linux/fuse.h, in its version 7.31.

const (
	opForget      = 2
	opGetattr     = 3
	opSetattr     = 4
	opOpen        = 14
	opRead        = 15
	opWrite       = 16
	opStatfs      = 17
	opRelease     = 18
	opFsync       = 20
	opInit        = 26
	opInterrupt   = 36
	opDestroy     = 38
	opBatchForget = 42

	requestHeaderBytes = 40
	answerHeaderBytes  = 16
	writeHeaderBytes   = 40
	maxWriteBytes      = 1 << 20
)

var native = binary.NativeEndian

// serve answers the kernel's requests one at a time, until the file is unmounted or the device is closed.
func (d *disk) serve(device *os.File) {
	in, out := make([]byte, maxWriteBytes+2*blockBytes), make([]byte, answerHeaderBytes)
	for {
		n, err := device.Read(in)
		if errors.Is(err, syscall.ENOENT) {
			continue // The request was interrupted.
		}
		if err != nil {
			return
		}
		op, id := native.Uint32(in[4:]), native.Uint64(in[8:])
		if op == opForget || op == opBatchForget || op == opInterrupt {
			continue // These get no answer.
		}
		var errno syscall.Errno
		out, errno = d.answer(out[:answerHeaderBytes], op, in[requestHeaderBytes:n])
		native.PutUint32(out, uint32(len(out)))
		native.PutUint32(out[4:], uint32(-int32(errno)))
		native.PutUint64(out[8:], id)
		_, _ = device.Write(out) // It fails if nobody waits for the answer any more.
	}
}

// answer carries a request out, and appends the body of its answer to dst.
func (d *disk) answer(dst []byte, op uint32, request []byte) ([]byte, syscall.Errno) {
	switch op {
	case opInit:
		return append(dst, initAnswer()...), 0
	case opGetattr, opSetattr:
		return append(dst, attrAnswer()...), 0
	case opStatfs:
		return append(dst, statfsAnswer()...), 0
	case opOpen:
		d.countHandles(1)
		return append(dst, openAnswer()...), 0
	case opRelease:
		d.countHandles(-1)
		return dst, 0
	case opRead:
		off, n := int(native.Uint64(request[8:])), int(native.Uint32(request[16:]))
		return d.appendTo(dst, off, n), 0
	case opWrite:
		off, p := int(native.Uint64(request[8:])), request[writeHeaderBytes:]
		if errno := d.write(off, p); errno != 0 {
			return dst, errno
		}
		return append(dst, writeAnswer(len(p))...), 0
	case opFsync:
		return dst, d.flush()
	case opDestroy:
		return dst, 0
	}
	return dst, syscall.ENOSYS
}

// initAnswer is a fuse_init_out that allows large writes.
func initAnswer() []byte {
	const major, minor, bigWrites, maxPages = 7, 31, 1 << 5, 1 << 22
	b := make([]byte, 64)
	native.PutUint32(b, major)
	native.PutUint32(b[4:], minor)
	native.PutUint32(b[12:], bigWrites|maxPages)
	native.PutUint32(b[20:], maxWriteBytes)
	native.PutUint16(b[28:], uint16(maxWriteBytes/os.Getpagesize()))
	return b
}

// attrAnswer is the fuse_attr_out of a plain file of the disk's size.
func attrAnswer() []byte {
	const validSeconds, inode, links = 3600, 1, 1
	b := make([]byte, 104)
	native.PutUint64(b, validSeconds)
	native.PutUint64(b[16:], inode)
	native.PutUint64(b[24:], diskBytes)
	native.PutUint32(b[76:], syscall.S_IFREG|0o600)
	native.PutUint32(b[80:], links)
	return b
}

// statfsAnswer is a fuse_statfs_out with nothing but the size of a block.
func statfsAnswer() []byte {
	b := make([]byte, 80)
	native.PutUint32(b[40:], blockBytes)
	return b
}

// openAnswer is a fuse_open_out that keeps the file out of the page cache, which would outlive a power cut.
func openAnswer() []byte {
	const directIO = 1
	b := make([]byte, 16)
	native.PutUint32(b[8:], directIO)
	return b
}

// writeAnswer is the fuse_write_out for n bytes.
func writeAnswer(n int) []byte {
	b := make([]byte, 8)
	native.PutUint32(b, uint32(n))
	return b
}

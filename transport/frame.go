package transport

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
)

// frameHeader is the size of the length and checksum that precede each message:
//
//	length 4 | crc 4 | message
const frameHeader = 8

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// checksum returns the CRC-32C of the message head+body.
func checksum(head, body []byte) uint32 {
	return crc32.Update(crc32.Checksum(head, castagnoli), castagnoli, body)
}

// appendFrame appends a frame with the message head+body. The checksum is a parameter so that the caller can
// compute it before taking a lock.
func appendFrame(dst []byte, sum uint32, head, body []byte) []byte {
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(head)+len(body)))
	dst = binary.LittleEndian.AppendUint32(dst, sum)
	return append(append(dst, head...), body...)
}

// parseFrame returns the message of the first frame in b, and the frame's total size. The message aliases b. If the
// frame is incomplete, msg and err are nil. If even the header is incomplete, size is 0.
func parseFrame(b []byte, limit int) (msg []byte, size int, err error) {
	if len(b) < frameHeader {
		return nil, 0, nil
	}
	n := binary.LittleEndian.Uint32(b)
	if n == 0 || uint64(n) > uint64(limit) {
		return nil, 0, fmt.Errorf("%w: frame of %d bytes, the limit is %d", ErrCorrupt, n, limit)
	}
	size = frameHeader + int(n)
	if len(b) < size {
		return nil, size, nil
	}
	msg = b[frameHeader:size:size]
	if want, got := binary.LittleEndian.Uint32(b[4:]), crc32.Checksum(msg, castagnoli); want != got {
		return nil, 0, fmt.Errorf("%w: frame of %d bytes has checksum %08x instead of %08x", ErrCorrupt, n, got, want)
	}
	return msg, size, nil
}

package wal

import (
	"encoding/binary"
	"fmt"

	"example.com/kvstore/lsm/internal/base"
)

// Version is the newest format of segments that this package reads, and the one
// that it writes.
const Version = 1

// headBytes is the size of the head, with which every segment starts:
//
//	header | salt u64 | checksum u32
//
// A new random salt is chosen for each use of a file, so neither leftovers from an earlier use nor user values can
// contain it.
const headBytes = base.HeaderBytes + 12

// appendFileHeader appends a segment's file header. The header records the file's minimum length, so that recovery
// can detect truncation.
func appendFileHeader(dst []byte, number uint64, length int64) []byte {
	return base.AppendHeader(dst, base.LogMagic, base.Header{Version: Version, Number: number, Length: uint32(length / base.LengthUnit)})
}

// appendSegmentHead appends the start of a segment: the file header, the salt and the salt's checksum.
func appendSegmentHead(dst []byte, number, salt uint64, length int64) []byte {
	dst = appendFileHeader(dst, number, length)
	dst = binary.LittleEndian.AppendUint64(dst, salt)
	return binary.LittleEndian.AppendUint32(dst, base.Checksum(number, base.HeaderBytes, dst[len(dst)-8:]))
}

// decodeSegmentHead verifies the head of the given segment and returns its salt and the file's minimum length.
func decodeSegmentHead(b []byte, number uint64, name string) (salt uint64, length int64, err error) {
	h, err := base.DecodeHeader(b, base.LogMagic, Version, name)
	switch {
	case err != nil:
		return 0, 0, err
	case h.Number != number:
		return 0, 0, base.Corrupt(name, 0, fmt.Sprintf("segment %d", number), fmt.Sprintf("segment %d", h.Number))
	case len(b) < headBytes:
		return 0, 0, base.Corrupt(name, base.HeaderBytes, "a salt", "the end of the file")
	}
	b = b[base.HeaderBytes:headBytes]
	if sum := base.Checksum(number, base.HeaderBytes, b[:8]); sum != binary.LittleEndian.Uint32(b[8:]) {
		return 0, 0, base.Corrupt(name, base.HeaderBytes,
			fmt.Sprintf("checksum %08x", sum), fmt.Sprintf("%08x", binary.LittleEndian.Uint32(b[8:])))
	}
	return binary.LittleEndian.Uint64(b), int64(h.Length) * base.LengthUnit, nil
}

// GroupHeaderBytes is the size of the header before the records of a commit group:
//
//	CRC32C u32 | length u32 | salt u64 | sequence u64 | previous end u64 | synced u64
//
// All numbers are little-endian. The checksum is base.Checksum of the segment,
// the offset of the group, and everything after the checksum. Length counts the
// records' bytes.
const GroupHeaderBytes = 40

// groupSaltOffset is the position of the salt in the header of a commit group.
const groupSaltOffset = 8

// A groupHeader is the decoded header of one group commit.
type groupHeader struct {
	length uint32
	salt   uint64 // must match the segment's salt
	// sequence is the commit group's number. The numbers start at 1 and continue across segments without gaps.
	sequence uint64
	// previous is the offset at which the preceding commit group ends. For a segment's first group, that offset is
	// in an earlier segment.
	previous uint64
	// synced is the sequence number of the last commit group that was known to be durable when this group was
	// written.
	synced uint64
}

func (g *groupHeader) bytes() int64 { return GroupHeaderBytes + int64(g.length) }

// encodeHeader writes g and the checksum to the start of b, which must already contain the records. The checksum is
// valid only for the given segment and offset.
func (g *groupHeader) encodeHeader(b []byte, segment uint64, off int64) {
	binary.LittleEndian.PutUint32(b[4:], g.length)
	binary.LittleEndian.PutUint64(b[8:], g.salt)
	binary.LittleEndian.PutUint64(b[16:], g.sequence)
	binary.LittleEndian.PutUint64(b[24:], g.previous)
	binary.LittleEndian.PutUint64(b[32:], g.synced)
	binary.LittleEndian.PutUint32(b, base.Checksum(segment, off, b[4:]))
}

// decodeGroupHeader reads a header of GroupHeaderBytes; nothing is verified.
func decodeGroupHeader(b []byte) (g groupHeader, sum uint32) {
	return groupHeader{
		length:   binary.LittleEndian.Uint32(b[4:]),
		salt:     binary.LittleEndian.Uint64(b[8:]),
		sequence: binary.LittleEndian.Uint64(b[16:]),
		previous: binary.LittleEndian.Uint64(b[24:]),
		synced:   binary.LittleEndian.Uint64(b[32:]),
	}, binary.LittleEndian.Uint32(b)
}

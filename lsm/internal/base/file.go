package base

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"

	"example.com/kvstore/lsm/internal/defences"
)

// HeaderBytes is the size of the header that starts every file.
const HeaderBytes = 32

// LengthUnit is that of Header.Length.
const LengthUnit = 4096

// A Magic names a kind of file.
type Magic string

const (
	TableMagic    Magic = "kvstable"
	LogMagic      Magic = "kvs-log\n"
	ManifestMagic Magic = "kvsmanif"
	// CheckpointMagic is that of a manifest that was made once, for a copy.
	CheckpointMagic Magic = "kvscheck"
)

// A Header starts every file:
//
//	magic 8 | version u16 | cipher u8 | 0 u8 | key id u32 | file number u64 | length u32 | CRC32C u32
//
// The checksum is Checksum(number, 0, the 28 bytes before it). The layout and
// the checksum stay the same in all versions, so that a newer file is told
// from a damaged one.
type Header struct {
	Version uint16
	Cipher  uint8  // 0: not encrypted; the only one of version 1
	KeyID   uint32 // the key of the cipher, 0 without
	Number  uint64 // part of every checksum in the file
	// Length is how long the file is at least, in units of LengthUnit; 0: it does not say.
	Length uint32
}

// AppendHeader appends the HeaderBytes bytes of a header.
func AppendHeader(dst []byte, m Magic, h Header) []byte {
	start := len(dst)
	dst = append(dst, m...)
	dst = binary.LittleEndian.AppendUint16(dst, h.Version)
	dst = append(dst, h.Cipher, 0)
	dst = binary.LittleEndian.AppendUint32(dst, h.KeyID)
	dst = binary.LittleEndian.AppendUint64(dst, h.Number)
	dst = binary.LittleEndian.AppendUint32(dst, h.Length)
	return binary.LittleEndian.AppendUint32(dst, Checksum(h.Number, 0, dst[start:]))
}

// DecodeHeader reads the header at the start of b. It fails with a
// *CorruptError when the bytes are no header of kind m, and with
// ErrIncompatible when the version is above newest or the file is encrypted.
func DecodeHeader(b []byte, m Magic, newest uint16, file string) (Header, error) {
	if len(b) < HeaderBytes {
		return Header{}, Corrupt(file, 0, "a header of 32 bytes", len(b))
	}
	if found := string(b[:8]); found != string(m) {
		return Header{}, Corrupt(file, 0, "magic "+string(m), strconv.Quote(found))
	}
	h := Header{
		Version: binary.LittleEndian.Uint16(b[8:]),
		Cipher:  b[10],
		KeyID:   binary.LittleEndian.Uint32(b[12:]),
		Number:  binary.LittleEndian.Uint64(b[16:]),
		Length:  binary.LittleEndian.Uint32(b[24:]),
	}
	if want, found := Checksum(h.Number, 0, b[:28]), binary.LittleEndian.Uint32(b[28:]); want != found {
		return Header{}, Corrupt(file, 0, want, found)
	}
	switch {
	case h.Version == 0:
		return Header{}, Corrupt(file, 0, "a version of at least 1", 0)
	case h.Version > newest:
		return Header{}, incompatible(file, "format version %d, this library reads up to %d", h.Version, newest)
	case h.Cipher != 0 || h.KeyID != 0:
		return Header{}, incompatible(file, "cipher %d, key %d", h.Cipher, h.KeyID)
	}
	return h, nil
}

// Base names of the files in a directory of the engine.
const (
	ManifestName    = "manifest"
	ManifestTmpName = "manifest.tmp"
	LockName        = "lock"
	ReserveName     = "reserve"
	ScrubName       = "scrub"
	RoomName        = "room"
	CheckpointName  = "checkpoint"
	// CheckpointTmpName marks a checkpoint that is not finished.
	CheckpointTmpName = "checkpoint.tmp"
	tableSuffix       = ".table"
	logSuffix         = ".log"

	// DamagedSuffix follows the name of a file that was set aside.
	DamagedSuffix = ".damaged"
	// EmptySuffix follows the name of a segment, in that of a file by which an operator declares it empty.
	EmptySuffix = ".empty"
)

// TableName gives the base name of a table file.
func TableName(number uint64) string { return fmt.Sprintf("%08d%s", number, tableSuffix) }

// LogName gives the base name of a segment of the commit log.
func LogName(number uint64) string { return fmt.Sprintf("%08d%s", number, logSuffix) }

// ParseTableName gives the number in a name made by TableName.
func ParseTableName(name string) (number uint64, ok bool) {
	return parseFileName(name, tableSuffix, TableName)
}

// ParseLogName gives the number in a name made by LogName.
func ParseLogName(name string) (number uint64, ok bool) {
	return parseFileName(name, logSuffix, LogName)
}

func parseFileName(name, suffix string, format func(uint64) string) (uint64, bool) {
	digits, ok := strings.CutSuffix(name, suffix)
	if !ok {
		return 0, false
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	return n, err == nil && format(n) == name // the one spelling only
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum is the CRC32C of the place, then the parts: the file's number and
// the offset of the content within it, 8 bytes each, little-endian. Content
// that was written to another place, or to another file, does not verify.
func Checksum(file uint64, off int64, content []byte) uint32 {
	if !defences.ChecksumPlace {
		file = 0
		off = 0
	}
	// Byte by byte and not from a slice, which hash/crc32 would let escape.
	sum := extend64(extend64(0xffffffff, file), uint64(off))
	return Extend(^sum, content)
}

// extend64 takes the 8 bytes of v, lowest first, into an inverted checksum.
func extend64(sum uint32, v uint64) uint32 {
	for range 8 {
		sum = castagnoli[byte(sum)^byte(v)] ^ sum>>8
		v >>= 8
	}
	return sum
}

// Extend continues a checksum over more content.
func Extend(sum uint32, content []byte) uint32 {
	return crc32.Update(sum, castagnoli, content)
}

// A LogEnd is the last group that a log had, durably, when it was closed. The zero
// value is that of none.
type LogEnd struct{ Segment, Sequence uint64 }

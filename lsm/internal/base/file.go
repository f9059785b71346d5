package base

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"

	"example.com/kvstore/internal/base/defences"
)

// HeaderBytes is the size of the header that starts every file.
const HeaderBytes = 32

// LengthUnit is the unit of Header.Length, in bytes.
const LengthUnit = 4096

// A Magic names a kind of file.
type Magic string

const (
	TableMagic    Magic = "kvstable"
	LogMagic      Magic = "kvs-log\n"
	ManifestMagic Magic = "kvsmanif"
	// CheckpointMagic identifies the write-once manifest of a checkpoint.
	CheckpointMagic Magic = "kvscheck"
)

// A Header starts every file:
//
//	magic 8 | version u16 | cipher u8 | 0 u8 | key id u32 | file number u64 | length u32 | CRC32C u32
//
// The checksum is Checksum(number, 0, the 28 bytes before it). The layout and the checksum are the same in all
// versions, so that a newer file can be distinguished from a corrupt one.
type Header struct {
	Version uint16
	Cipher  uint8  // 0 means unencrypted, the only value in version 1
	KeyID   uint32 // ID of the encryption key, or 0
	Number  uint64 // file number, included in every checksum in the file
	// Length is the minimum length of the file in units of LengthUnit, or 0 if it is unknown.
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

// DecodeHeader decodes the header at the start of b. It returns a *CorruptError if b does not start with a valid
// header of kind m, and ErrIncompatible if the version is above newest or the file is encrypted.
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
		return Header{}, incompatibleError(file, "format version %d, this library reads up to %d", h.Version, newest)
	case h.Cipher != 0 || h.KeyID != 0:
		return Header{}, incompatibleError(file, "cipher %d, key %d", h.Cipher, h.KeyID)
	}
	return h, nil
}

// These are the names of the files in an engine directory.
const (
	ManifestName    = "manifest"
	ManifestTmpName = "manifest.tmp"
	LockName        = "lock"
	ReserveName     = "reserve"
	ScrubName       = "scrub"
	HeadroomName    = "room"
	CheckpointName  = "checkpoint"
	// CheckpointTmpName marks a checkpoint that is not finished.
	CheckpointTmpName = "checkpoint.tmp"
	tableSuffix       = ".table"
	logSuffix         = ".log"

	// DamagedSuffix is appended to the name of a quarantined corrupt file.
	DamagedSuffix = ".damaged"
	// EmptySuffix is appended to a WAL segment's name to form the marker file with which an operator declares the
	// segment empty.
	EmptySuffix = ".empty"
)

// TableName returns the file name of a table.
func TableName(number uint64) string { return fmt.Sprintf("%08d%s", number, tableSuffix) }

// LogName returns the file name of a WAL segment.
func LogName(number uint64) string { return fmt.Sprintf("%08d%s", number, logSuffix) }

// ParseTableName returns the file number in a name produced by TableName.
func ParseTableName(name string) (number uint64, ok bool) {
	return parseFileName(name, tableSuffix, TableName)
}

// ParseLogName returns the file number in a name produced by LogName.
func ParseLogName(name string) (number uint64, ok bool) {
	return parseFileName(name, logSuffix, LogName)
}

func parseFileName(name, suffix string, format func(uint64) string) (uint64, bool) {
	digits, ok := strings.CutSuffix(name, suffix)
	if !ok {
		return 0, false
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	return n, err == nil && format(n) == name // Accept only the canonical form.
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC32C of the file number and offset (8 bytes each, little-endian) followed by content. Data
// written to the wrong offset or the wrong file therefore fails verification.
func Checksum(file uint64, off int64, content []byte) uint32 {
	if !defences.VerifiedBlocksPlace.On() {
		file = 0
		off = 0
	}
	// Hash the integers byte by byte, because a slice passed to hash/crc32 would escape to the heap.
	sum := extendCRCWithUint64(extendCRCWithUint64(0xffffffff, file), uint64(off))
	return ExtendChecksum(^sum, content)
}

// extendCRCWithUint64 extends a checksum with the 8 little-endian bytes of v. Both sum and the result are the
// bitwise complement of a finished CRC.
func extendCRCWithUint64(sum uint32, v uint64) uint32 {
	for range 8 {
		sum = castagnoli[byte(sum)^byte(v)] ^ sum>>8
		v >>= 8
	}
	return sum
}

// ExtendChecksum continues a checksum over more content.
func ExtendChecksum(sum uint32, content []byte) uint32 {
	return crc32.Update(sum, castagnoli, content)
}

// A LogEnd identifies the last durable group in the WAL when it was closed. The zero value means that no end is
// recorded.
type LogEnd struct{ Segment, Sequence uint64 }

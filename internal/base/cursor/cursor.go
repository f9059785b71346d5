// Package cursor encodes and checks the cursors of scans. A cursor is either a key, or the text form of one:
//
//	"kvcur1-" | base64url(key | CRC-32 of the key, big-endian), without padding
//
// Users store cursors, so neither format may change.
package cursor

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
	"strings"
	"unicode/utf8"

	"example.com/kvstore/internal/base/errs"
	"example.com/kvstore/internal/base/group"
)

const marker = "kvcur1-"

// Corrupted is a deliberately invalid cursor, which Decode always rejects.
const Corrupted = marker + "corrupted"

var encoding = base64.RawURLEncoding.Strict()

// Encode returns a URL-safe, checksummed cursor for key. It returns "" for the empty key.
func Encode(key string) string {
	if key == "" {
		return ""
	}
	b := []byte(key)
	return marker + encoding.EncodeToString(binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b)))
}

// IsEncoded reports whether cursor starts like a result of Encode. It does not verify the checksum.
func IsEncoded(cursor string) bool { return strings.HasPrefix(cursor, marker) }

// IsItemNameRatherThanCursor reports whether s is the name of an item in scannedGroup, rather than a cursor. Users
// may pass either to resume the scan of a key group.
//
// It returns false for a corrupted cursor. It returns true for a full key from another group, because a secondary
// index may use such keys as its item names.
func IsItemNameRatherThanCursor(s, scannedGroup string) bool {
	return s != "" && !IsEncoded(s) && !isMangledGroupKey(s) && !strings.HasPrefix(s, group.Prefix(scannedGroup))
}

// Decode returns the key that a cursor stands for. It accepts both a raw key and a result of Encode.
func Decode(cursor string) (string, error) {
	if isMangledGroupKey(cursor) {
		return "", errs.Invalidf("the cursor is corrupted: JSON or a similar format has replaced its binary bytes; " +
			"start the scan again without it{, and pass on the result of Item.Cursor instead of a key|}")
	}
	if !IsEncoded(cursor) {
		return cursor, nil
	}
	b, err := encoding.DecodeString(cursor[len(marker):])
	end := len(b) - crc32.Size
	if err != nil || end <= 0 || crc32.ChecksumIEEE(b[:end]) != binary.BigEndian.Uint32(b[end:]) {
		return "", errs.Invalidf("the cursor is corrupted or truncated; pass it on unchanged, or start the scan again without it")
	}
	return string(b[:end]), nil
}

// isMangledGroupKey reports whether s looks like a key from a key group that was damaged by a text encoding such as
// JSON. Such encodings replace the key's leading 0xff byte with U+FFFD, but keep its padding bytes, whose values
// are 1 to 16. See package group for the key's layout.
func isMangledGroupKey(s string) bool {
	isPadding := func(r rune) bool { return r >= 1 && r <= 16 }
	return strings.HasPrefix(s, "\ufffd") && utf8.ValidString(s) && strings.ContainsFunc(s, isPadding)
}

// CheckKeyInScannedGroup returns an error if a scan's prefix selects a key group, but its cursor's key is outside
// that group. Resuming the scan from such a key would return either nothing or the whole group again.
func CheckKeyInScannedGroup(key, prefix string) error {
	if key == "" {
		return nil
	}
	scanned, ok := group.ParsePrefix(prefix)
	if !ok {
		return nil
	}
	const advice = "use the cursor of an item of that group, or start the scan again without one"
	found, _, ok := group.Split(key)
	if !ok {
		return errs.Invalidf("the cursor is corrupted, or does not belong to group %q; "+advice, scanned)
	}
	if found != scanned {
		return errs.Invalidf("the cursor belongs to group %q, but the scan is for group %q; "+advice, found, scanned)
	}
	return nil
}

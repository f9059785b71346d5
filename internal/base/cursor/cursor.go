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

// Corrupted is a deliberately invalid text cursor, for which Key returns an error.
const Corrupted = marker + "corrupted"

var encoding = base64.RawURLEncoding.Strict()

// FromKey returns the cursor for a key. The cursor is normally the key itself. A key that looks like a text cursor
// or a corrupted cursor is encoded instead.
func FromKey(key string) string {
	if IsText(key) || isMangledGroupKey(key) {
		return Encode(key)
	}
	return key
}

// Encode returns the text form of a key, which is empty for the empty key.
func Encode(key string) string {
	if key == "" {
		return ""
	}
	b := []byte(key)
	return marker + encoding.EncodeToString(binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b)))
}

// IsText reports whether a cursor is in the text form, which may be corrupted.
func IsText(cursor string) bool { return strings.HasPrefix(cursor, marker) }

// IsName reports whether s, which a user gave to resume a scan of a group, is a name in that group rather than a
// cursor, intact or corrupted. The raw key of another group counts as a name, because an index may use keys as names.
func IsName(s, scannedGroup string) bool {
	return s != "" && !IsText(s) && !isMangledGroupKey(s) && !strings.HasPrefix(s, group.Prefix(scannedGroup))
}

// Key decodes a raw or text cursor and returns its key.
func Key(cursor string) (string, error) {
	if isMangledGroupKey(cursor) {
		return "", errs.Invalidf("the cursor is corrupted: JSON or a similar format has replaced its binary bytes; " +
			"start the scan again without it{, and pass cursors on with the type Cursor or as Cursor.Text|}")
	}
	if !IsText(cursor) {
		return cursor, nil
	}
	b, err := encoding.DecodeString(cursor[len(marker):])
	end := len(b) - crc32.Size
	if err != nil || end <= 0 || crc32.ChecksumIEEE(b[:end]) != binary.BigEndian.Uint32(b[end:]) {
		return "", errs.Invalidf("the cursor is corrupted or cut short; pass it on unchanged, or start the scan again without it")
	}
	return string(b[:end]), nil
}

// isMangledGroupKey reports whether s looks like a group key whose invalid UTF-8 was replaced with U+FFFD, as JSON encoders
// do. Such a key starts with U+FFFD and still contains its padding bytes, whose values are 1 to 16.
func isMangledGroupKey(s string) bool {
	isPadding := func(r rune) bool { return r >= 1 && r <= 16 }
	return strings.HasPrefix(s, "\ufffd") && utf8.ValidString(s) && strings.ContainsFunc(s, isPadding)
}

// CheckGroup returns an error if prefix selects a group and the cursor's key is outside that group. Resuming the
// scan from such a key would return either nothing or the whole group again.
func CheckGroup(key, prefix string) error {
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
		return errs.Invalidf("the cursor belongs to group %q, but the scan is of group %q; "+advice, found, scanned)
	}
	return nil
}

package main

import (
	"encoding/json"
	"strconv"
	"strings"

	"example.com/kvstore"
	"example.com/kvstore/cmd/kvctl/internal/records"
	"example.com/kvstore/internal/base/cursor"
)

// parseAfter returns the cursor for the flag --after of a scan. after is a cursor, or a key or name, either as it is or
// as a scan prints it. afterGroup and scanned are the flags --after-group and --group.
func parseAfter(after string, afterGroup, scanned *groupFlag) string {
	if key, ok := parsePrintedGroupKey(after); ok {
		return cursor.Encode(key)
	}
	name, isPrinted := parsePrintedName(after)
	if !afterGroup.given && (isPrinted || cursor.IsItemNameRatherThanCursor(after, string(scanned.Group))) {
		afterGroup = scanned
	}
	if isPrinted {
		return cursor.Encode(afterGroup.key(name))
	}
	return afterGroup.key(after)
}

// parsePrintedGroupKey reverses kvstore.QuoteKey for the key of a group.
func parsePrintedGroupKey(s string) (key string, ok bool) {
	quotedName, _ := strconv.QuotedPrefix(s)
	name, _ := strconv.Unquote(quotedName)
	group, _ := strconv.Unquote(strings.TrimPrefix(s, quotedName+" of group "))
	key = kvstore.Group(group).Key(name)
	// Printing the key again also rejects all that could not be unquoted.
	return key, kvstore.QuoteKey(key) == s
}

// parsePrintedName decodes a key or name that a scan has printed in quotes or in base64. It returns s and false unless
// a scan would print exactly s, because a key may itself have quotes or be JSON.
func parsePrintedName(s string) (name string, ok bool) {
	if name, err := strconv.Unquote(s); err == nil && quoteIfNeeded(name) == s {
		return name, true
	}
	var object struct{ Base64 []byte }
	if strings.HasPrefix(s, "{") && json.Unmarshal([]byte(s), &object) == nil {
		name = string(object.Base64)
		if printed, _ := json.Marshal(records.TextOrBase64(name)); string(printed) == s {
			return name, true
		}
	}
	return s, false
}

package main

import (
	"bytes"
	"encoding/json"
	"regexp"
	"strconv"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// inUTF8 decodes a file by its byte order mark, if it has one. PowerShell and Notepad write those.
func inUTF8(text []byte) []byte {
	decoded, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), text)
	if err != nil || bytes.ContainsRune(decoded, '\ufffd') {
		return text // the parser of YAML refuses what is no text
	}
	return decoded
}

// jsonEscapes matches each escape in a string of JSON, and a surrogate pair as one.
var jsonEscapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|\\.`)

// asYAML rewrites the escapes that only JSON has, if text is JSON: those of slashes, and surrogate pairs.
func asYAML(text []byte) []byte {
	if !json.Valid(text) {
		return text
	}
	return jsonEscapes.ReplaceAllFunc(text, func(escape []byte) []byte {
		if len(escape) == 2 && escape[1] != '/' {
			return escape
		}
		var meant string
		_ = json.Unmarshal([]byte(`"`+string(escape)+`"`), &meant) // it is part of valid JSON
		return bytes.Trim([]byte(strconv.QuoteToASCII(meant)), `"`)
	})
}

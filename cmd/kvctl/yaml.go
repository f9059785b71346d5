package main

import (
	"bytes"
	"encoding/json"
	"io"
	"regexp"
	"slices"
	"sort"
	"strconv"

	"go.yaml.in/yaml/v3"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// lineOfSyntaxError gives the first line at which a text can no longer become YAML. The parser's own error
// is of no use for that: it may quote a secret, and it names the line before the one on which the enclosing
// list or map begins.
func lineOfSyntaxError(text []byte) int {
	lines := slices.Collect(bytes.Lines(text))
	return 1 + sort.Search(len(lines)-1, func(i int) bool { return !isYAMLPrefix(bytes.Join(lines[:i+1], nil)) })
}

// isYAMLPrefix reports whether a text is YAML once its brackets are closed. The files of kvctl nest three deep.
func isYAMLPrefix(text []byte) bool {
	return slices.ContainsFunc([]string{"", "]", "}", "]}", "}]", "]}]"}, func(closing string) bool {
		return isYAML(slices.Concat(text, []byte(closing)))
	})
}

func isYAML(text []byte) bool {
	for documents := yaml.NewDecoder(bytes.NewReader(text)); ; {
		if err := documents.Decode(new(yaml.Node)); err != nil {
			return err == io.EOF
		}
	}
}

// toUTF8 decodes a file by its byte order mark, if it has one. PowerShell and Notepad write those.
func toUTF8(text []byte) []byte {
	decoded, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), text)
	if err != nil || bytes.ContainsRune(decoded, '\ufffd') {
		return text // the parser of YAML refuses what is no text
	}
	return decoded
}

// jsonEscapes matches each escape in a string of JSON, and a surrogate pair as one.
var jsonEscapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|\\.`)

// convertJSONEscapes rewrites the escapes that only JSON has, if text is JSON: those of slashes, and surrogate pairs.
func convertJSONEscapes(text []byte) []byte {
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

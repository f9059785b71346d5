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

// lineOfSyntaxError returns the first line at which text stops being a prefix of valid YAML. The parser's own error
// is unsuitable: it may quote a secret, and it reports the line before the start of the enclosing list or map.
func lineOfSyntaxError(text []byte) int {
	lines := slices.Collect(bytes.Lines(text))
	return 1 + sort.Search(len(lines)-1, func(i int) bool { return !isYAMLPrefix(bytes.Join(lines[:i+1], nil)) })
}

// isYAMLPrefix reports whether text is valid YAML once its open brackets are closed. kvctl's files nest at most
// three levels deep.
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

// toUTF8 decodes text according to its byte order mark, if it has one. PowerShell and Notepad write such marks.
func toUTF8(text []byte) []byte {
	decoded, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), text)
	if err != nil || bytes.ContainsRune(decoded, '\ufffd') {
		// Leave invalid text for the YAML parser to reject.
		return text
	}
	return decoded
}

// jsonEscapes matches each escape sequence in a JSON string. A surrogate pair is one match.
var jsonEscapes = regexp.MustCompile(`(?i)\\ud[89ab]..\\ud[c-f]..|\\.`)

// convertJSONEscapes makes JSON text acceptable to the YAML parser by rewriting escaped slashes and surrogate
// pairs. Other text is returned unchanged.
func convertJSONEscapes(text []byte) []byte {
	if !json.Valid(text) {
		return text
	}
	return jsonEscapes.ReplaceAllFunc(text, func(escape []byte) []byte {
		if len(escape) == 2 && escape[1] != '/' {
			return escape
		}
		var meant string
		// Unmarshal cannot fail, because the escape comes from valid JSON.
		_ = json.Unmarshal([]byte(`"`+string(escape)+`"`), &meant)
		return bytes.Trim([]byte(strconv.QuoteToASCII(meant)), `"`)
	})
}
